#!/usr/bin/env bash
# Tests the scripts in scripts/k6 against the program RINGWAY, by default the debug build.
# If PATH has no k6, it is installed in target/k6.
set -euo pipefail
cd "$(dirname "$0")/.."
pinned=1.2.3 target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
PATH+=:$target/k6/bin
ringway=${RINGWAY:-$target/debug/ringway}
[[ -x $ringway ]] || { echo "k6: $ringway is missing: run make build, or set RINGWAY" >&2; exit 1; }

if ! command -v k6 >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$target/k6" --channel conda-forge "k6=$pinned" ||
    echo "k6: micromamba could not install k6 $pinned" >&2
fi
command -v k6 >/dev/null || {
  echo "k6: install micromamba, or put k6 on PATH: go install go.k6.io/k6@v$pinned" >&2
  exit 1
}
exec python3 tests/k6.py "$(realpath "$ringway")"
