#!/usr/bin/env bash
# Runs the tests that `make built` has built: with nextest if it is installed, otherwise with Cargo.
# The argument `others` chooses the tests that need other programs or privileges. These carry
# `#[ignore = "needs ..."]` and fail if a program is missing. Further arguments filter by name.
# With ALL_TESTS=yes, as in `make check`, a missing tool or a setting may leave no test out.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target} chosen=() kinds=(--lib --bin ringway --test '*')
lists=(tests/at-night.txt); (($#)) || lists+=(tests/slow.txt)
mapfile -t patterns < <(grep -h '^[^#]' "${lists[@]}")
fail() { echo "tests: $1" >&2; exit 1; }
skip() { for name; do chosen+=(--skip "$name"); done; }
leave_out() { echo "tests: LEFT OUT, since $1: ${*:2}"; skip "${@:2}"; }
avoidable() { [[ -z ${ALL_TESTS:-} ]] || fail "$2 must run, but $1"; leave_out "$@"; }
needs() { # FEATURE PATTERN...
  patterns+=("${@:2}")
  why=$(scripts/allows.sh "$1") && return
  (($? == 77)) || fail "the probe for $1 has failed: install its tools, or fix scripts/allows.sh"
  leave_out "the host refuses $1 ($why)" "${@:2}"
}
[[ -n ${NIGHT:-} ]] || skip "${patterns[@]}"
needs io_uring on_io_uring
[[ ${RINGWAY_DRIVER:-} != epoll ]] || avoidable "RINGWAY_DRIVER is set to epoll" on_io_uring
if [[ ${1:-} == others ]]; then
  shift && PATH+=:/usr/sbin:/sbin chosen+=(--ignored)
  patterns+=(_is_written browser::)
  skip _is_written # these two only write the samples of a new format
  needs namespaces while_hosts_fail a_peer_that_vanishes starts_before_its_network two_load_hosts \
    _in_namespaces a_disk_that_fills_up room::dead_letters room::jobs room::errors sqs::
  needs loop-devices data::disks::
  needs root hosts::few_threads hosts::root_does
  needs btrfs on_btrfs
  needs control-groups in_a_small_control_group
  command -v chromedriver >/dev/null || grep -q '^ID=debian' /etc/os-release ||
    avoidable "chromedriver is not installed" browser::
fi

if command -v cargo-nextest >/dev/null; then
  # With these two files nextest does not call Cargo, whose lock another build may hold.
  built=(--binaries-metadata "$target/tests.json" --cargo-metadata "$target/packages.json")
  run=(cargo nextest run "${built[@]}")
  names=$(cargo nextest list "${built[@]}" --run-ignored all --color never)
else # `--tests` would include the benchmarks, and criterion refuses `--skip`
  run=(env RUST_TEST_THREADS=6 cargo test --workspace --quiet --no-fail-fast "${kinds[@]}")
  names=$("${run[@]}" -- --list)
fi
for name in "${patterns[@]}"; do
  grep -qF "$name" <<<"$names" || fail "no test matches '$name': correct scripts/tests.sh"
done
exec "${run[@]}" -- "${chosen[@]}" "$@"
