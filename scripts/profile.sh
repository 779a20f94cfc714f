#!/usr/bin/env bash
# Makes a flame graph for each shard of a running server: where it uses CPU time, where it gets new
# memory, and where it waits. Says what this host cannot record.
#   scripts/profile.sh [SECONDS [PID]]        10 s, and the only `ringway serve` that runs
# A server that was built with CARGO_PROFILE_RELEASE_DEBUG=1 also shows its inlined functions.
set -euo pipefail
seconds=${1:-10}
pid=${2:-$(pgrep -x ringway || true)}
if [[ ! $pid =~ ^[0-9]+$ ]]; then
  echo "profile: which server? Name its process: scripts/profile.sh $seconds PID" >&2
  exit 2
fi
have() { command -v "$1" >/dev/null 2>&1; }
have perf || { echo "profile: perf is missing: apt-get install linux-perf" >&2; exit 1; }
have inferno-flamegraph || cargo install --quiet --locked inferno

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
out=${CARGO_TARGET_DIR:-target}/profile
mkdir -p "$out"
threads=$(ps -T -p "$pid" -o tid=,comm= | awk '$2 ~ /^shard/ && !seen[$2]++ {print $1 ":" $2}')
[[ $threads ]] || { echo "profile: process $pid has no shards" >&2; exit 1; }

record() { # what it is called, its event, how often it is recorded
  if ! perf stat -e "$2" true >/dev/null 2>&1; then
    echo "profile: no graph of $1: this host cannot record $2; try as root" >&2
    return
  fi
  for thread in $threads; do
    perf record -q -e "$2" "${@:3}" --call-graph dwarf,16384 -t "${thread%%:*}" \
      -o "$folder/$1-${thread#*:}" -- sleep "$seconds" 2>/dev/null &
  done
  wait
  for thread in $threads; do
    name=$1-${thread#*:}
    perf script --no-inline -i "$folder/$name" 2>/dev/null | inferno-collapse-perf 2>/dev/null |
      inferno-flamegraph --title "$name" >"$out/$name.svg" 2>/dev/null ||
      { echo "profile: $name: nothing was recorded"; rm -f "$out/$name.svg"; continue; }
    echo "$out/$name.svg"
  done
}
record cpu cpu-clock -F 499
record memory page-faults -c 1
record waiting sched:sched_switch -c 1
