#!/usr/bin/env bash
# Reports which share of the lines the tests run, and fails if a part is below MINIMUM percent (85).
# The lines of tests do not count. The build has its own folder, where `lcov.info` has the details.
set -euo pipefail
# Cargo also calls this script, instead of the compiler, for each package of the workspace.
[[ ${1:-} != *rustc ]] || exec "$@" -Cinstrument-coverage
cd "$(dirname "$0")/.."
out=$(realpath -m "${CARGO_TARGET_DIR:-target}/coverage") MINIMUM=${MINIMUM:-85}

tool() { # from rustup's component llvm-tools, or from a package of the distribution
  for file in "$(rustc --print sysroot)"/lib/rustlib/*/bin/"$1" /usr/lib/llvm-{19,2?}/bin/"$1"; do
    [[ ! -x $file ]] || { echo "$file"; return; }
  done
  echo "coverage: needs $1: rustup component add llvm-tools, or apt install llvm-19" >&2
  exit 1
}
profdata=$(tool llvm-profdata)
cov=$(tool llvm-cov)

tests=(cargo test --workspace --target-dir "$out" --lib)
for name in wire queue plane faults chaos; do tests+=(--test "$name"); done
export RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/coverage.sh LLVM_PROFILE_FILE=$out/profiles/%4m.profraw
mkdir -p "$out"
"${tests[@]}" --no-run 2>&1 | tee /dev/stderr |
  sed -n 's/^ *Executable .*(\(.*\))$/--object=\1/p' >"$out/programs"
rm -rf "$out/profiles"
"${tests[@]}" --quiet
# The Python client, with the server of this build. `make python` is what fails for a warning.
RINGWAY=$out/debug/ringway COVERAGE_FILE=$out/python scripts/python.sh --cov=ringway \
  --cov-fail-under="$MINIMUM" -W default

"$profdata" merge --sparse "$out"/profiles/* --output="$out/all.profdata"
xargs "$cov" export --format=lcov --instr-profile="$out/all.profdata" "$out/debug/ringway" \
  <"$out/programs" >"$out/lcov.info"
part() { # its name, and a pattern for its files
  awk -F '[:,]' -v name="$1" -v files="$2" -v minimum="$MINIMUM" '
    function tests_of(file, line, at) { # the line at which the tests of a file begin
      while ((getline line <file) > 0 && line !~ /^mod tests/) at++
      close(file); return at
    }
    /^SF:/ { counts = $2 ~ files && $2 !~ /tests/; if (counts) end = tests_of($2) }
    /^DA:/ && counts && $2 <= end { lines++; run += $3 > 0 }
    END { share = 100 * run / lines; printf "%s: %.1f %% of %d lines\n", name, share, lines
          exit share < minimum }' "$out/lcov.info"
}
status=0
part protocol "$PWD/crates/protocol/src/" || status=1
part "message path" "$PWD/(shards/src/(shard|path/)|crates/queue/src/)" || status=1
part "Rust client" "$PWD/clients/rust/src/" || status=1
exit $status
