#!/usr/bin/env bash
# Copies the version in Cargo.toml to the files that cannot read it there. With --check, it changes
# nothing, and fails if one of them has another version.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml) number='[0-9]+\.[0-9]+\.[0-9]+' stale=
declare -A before=( # what stands before the version in each file
  [Cargo.toml]='^ringway-.* version = "'
  [tools/bridge/Cargo.toml]='^version = "'
  [clients/go/version.go]='^const Version = "'
  [clients/python/src/ringway/version.py]='^VERSION = "'
  [deploy/kubernetes.yml]='/ringway:'
  [docs/compatibility.md]='^ringway '
  [docs/operating.md]='\./ringway[-_]'
)

for file in "${!before[@]}"; do
  pattern="(${before[$file]})$number"
  grep -qE "$pattern" "$file" || { echo "version: $file has no $pattern" >&2; exit 1; }
  sed -E "s|$pattern|\1$version|" "$file" | cmp --quiet - "$file" && continue
  [[ ${1:-} == --check ]] && stale+=" $file" || sed -Ei "s|$pattern|\1$version|" "$file"
done
[[ -z $stale ]] || { echo "version: $version is not in$stale: run $0" >&2; exit 1; }
[[ ${1:-} != --check ]] || exit 0
for workspace in . tools/bridge tests/fuzz/guided; do
  cargo update --quiet --workspace --manifest-path $workspace/Cargo.toml
done
