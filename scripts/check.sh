#!/usr/bin/env bash
# All that CI runs. Each step is a target of the Makefile; the last lines say how long each took.
# Tests wait for most of their time, so the steps that only compute use the idle CPUs meanwhile.
set -euo pipefail
cd "$(dirname "$0")/.."
export ALL_TESTS=yes # see scripts/tests.sh
export CARGO_INCREMENTAL=0 # an incremental build has other counts of instructions
times=$(mktemp) failed=
trap 'echo "check: step, seconds, CPU seconds"; cat "$times"; rm "$times"' EXIT

# Runs targets in turn, also after one has failed.
steps() {
  local status=0 verdict took wall user system TIMEFORMAT='%0R %0U %0S'
  for step in "$@"; do
    verdict=
    took=$({ time ${with:-} make BUILT=yes "$step" >&3 2>&4; } 2>&1) || verdict=FAILED status=1
    read -r wall user system <<<"$took"
    printf '  %-14s%5d%5d %s\n' "$step" "$wall" $((user + system)) "$verdict" >>"$times"
  done 3>&1 4>&2
  return $status
}

steps setup format generated || exit
steps programs go-build & installing=$!
steps build || failed=yes
wait $installing && [[ -z $failed ]] || exit 1

{
  with="chrt --idle 0" steps bridge-build lint docs examples instructions || failed=yes
  steps bridge-test go-test contract k6 && [[ -z $failed ]]
} &
beside=$!
with=scripts/bare.sh steps test || failed=yes
steps test-slow test-drivers test-others || failed=yes
steps pytest & python=$!
steps quick django-test pytest-versions || failed=yes
wait $python || failed=yes
wait $beside || failed=yes
[[ -z $failed ]] || { echo "check: FAILED after $SECONDS s"; exit 1; }
echo "check: everything passed in $SECONDS s"
