#!/usr/bin/env bash
# Runs the tests that `make built` has built: with nextest if it is installed, otherwise with Cargo.
# The argument `others` chooses the tests that need other programs or privileges. These carry
# `#[ignore = "needs ..."]` and fail if a program is missing. Further arguments filter by name.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target} chosen=() kinds=(--tests)

# The only tests that are ever left out are those that the host cannot run, whatever is installed.
leave_out() {
  echo "tests: LEFT OUT, since $1: ${*:2}"
  for name in "${@:2}"; do chosen+=(--skip "$name"); done
}
scripts/sandbox.py has-io-uring && [[ ${RINGWAY_DRIVER:-} != epoll ]] ||
  leave_out "they test io_uring itself, which is not available" on_io_uring
if [[ ${1:-} == others ]]; then
  shift
  PATH+=:/usr/sbin:/sbin kinds=(--lib --test '*')
  chosen+=(--ignored --skip _is_written) # these two only write the samples of a new format
  unshare --map-root-user --net --mount true 2>/dev/null ||
    leave_out "this user may create no namespaces" while_hosts_fail a_peer_that_vanishes \
      starts_before_its_network form_in_namespaces a_disk_that_fills_up sqs::
  [[ -w /dev/loop-control ]] && unshare --mount true 2>/dev/null ||
    leave_out "this user may not mount loop devices" data::disks::
  [[ $EUID == 0 ]] || leave_out "only root can be other users" hosts::few_threads hosts::root_does
  grep -qw btrfs /proc/filesystems || leave_out "the kernel has not loaded Btrfs" on_btrfs
  [[ -w /sys/fs/cgroup/memory || -w /sys/fs/cgroup/cgroup.subtree_control ]] ||
    leave_out "this user may create no control groups" in_a_small_control_group
  command -v chromedriver >/dev/null || grep -q '^ID=debian' /etc/os-release ||
    leave_out "only Debian has Chromium as a package" browser::
fi

command -v cargo-nextest >/dev/null ||
  RUST_TEST_THREADS=6 exec cargo test --workspace --quiet --no-fail-fast "${kinds[@]}" -- \
    "${chosen[@]}" "$@"
# With these two files nextest does not call Cargo, whose lock another build may hold.
exec cargo nextest run --binaries-metadata "$target/tests.json" \
  --cargo-metadata "$target/packages.json" -- "${chosen[@]}" "$@"
