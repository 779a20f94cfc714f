#!/usr/bin/env bash
# Checks a release; see "A release" in CONTRIBUTING.md. The arguments choose parts.
set -euo pipefail
cd "$(dirname "$0")/../.."
all=(old dist manual clients data upgrades packages git compose night hosts) failed=

for name in "$@"; do
  [[ " ${all[*]} " == *" $name "* ]] && continue
  echo "release-check: there is no part $name; choose from: ${all[*]}" >&2 && exit 64
done
echo "release-check: commit $(git describe --always --dirty)"
trap 'kill $!; exit 130' INT TERM
for name in "${@:-${all[@]}}"; do
  started=$SECONDS verdict=passed
  # Each row of the night and each guest has this timeout by itself.
  [[ $name == @(night|hosts) ]] && longest=0 || longest=30m
  timeout $longest tests/release-check/part.sh "$name" &
  wait $! || { verdict=FAILED failed+=" $name"; }
  echo "release-check: $name $verdict in $((SECONDS - started)) s"
done
echo "release-check: failed parts:${failed:- none}"
[[ -z $failed ]]
