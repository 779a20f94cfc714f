#!/usr/bin/env bash
# Compares the public Rust and Python APIs with those of the last release, or of the commit in the
# argument. Fails on each break that tests/released/api-exceptions.txt does not list.
set -euo pipefail
cd "$(dirname "$0")/.."
released=${1:-f51c540f} work=$(realpath -m "${CARGO_TARGET_DIR:-target}/api")
PATH+=:$work/bin

scripts/setup.sh build dist
rm -rf "$work"/{sources,old,new} && mkdir -p "$work/sources"
git archive "$released" | tar -x -C "$work/sources"
command -v griffe >/dev/null || { python3 -m venv "$work" && "$work/bin/pip" install -q griffe; }
command -v cargo-semver-checks >/dev/null || cargo install --locked --debug --root "$work" \
  --config 'profile.dev.package."*".opt-level=0' cargo-semver-checks

# Writes rustdoc's JSON of the libraries in folder $1, and of our crates that they use, to $2.
describe() (
  cd "$1"
  export CARGO_TARGET_DIR=$work/build RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options \
    --output-format json --document-private-items --document-hidden-items --cap-lints allow"
  crates=$(cargo tree --locked --all-features -p ringway-client -p ringway-shards --edges normal \
    --prefix none | grep -o '^ringway[a-z-]*' | sort -u | sed 's/^/--package=/')
  # Both versions share their dependencies, but cargo would take one version for the other.
  cargo clean --quiet $crates
  cargo doc --locked --quiet --no-deps --lib --all-features $crates
  mv "$work/build/doc" "$2"
)
describe "$work/sources" "$work/old"
describe . "$work/new"

# Runs a tool, and prints its findings without line numbers. A failure without findings is an error.
findings() {
  "$@" &>"$work/log" && return
  awk '/^--- / { lint = $3 } /^$/ { on = 0 } on { print lint $0 } /^Failed in:/ { on = 1 }
    /^[^ ]+\.py:[0-9]+: /' "$work/log" |
    sed -E 's/^[^ ]+\.py:[0-9]+: //; s/,? (previously )?(in|at) (file )?[^ ]+:[0-9]+//g; s/ +/ /g' |
    grep . || { cat "$work/log" >&2; return 1; }
}
for crate in ringway_client ringway_protocol ringway_shards; do
  for it in old new; do scripts/api-inline.py "$work/$it" $crate >"$work/$it.json"; done
  findings cargo-semver-checks semver-checks --color never --release-type minor \
    --baseline-rustdoc "$work/old.json" --current-rustdoc "$work/new.json"
done >"$work/breaks"
findings griffe check ringway --no-color -s clients/python/src -a "$released" >>"$work/breaks"

if sort -u "$work/breaks" | grep -vxFf tests/released/api-exceptions.txt; then
  echo "api: these changes break programs that were written for $released" >&2
  exit 1
fi
echo "api: no break since $released, apart from those in tests/released/api-exceptions.txt"
