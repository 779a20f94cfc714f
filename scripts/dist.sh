#!/usr/bin/env bash
# Builds the archive, the Debian package and the Python wheel, and writes them to DIST (target/dist)
# with their checksums. PROGRAM is packaged in place of a new static build; LEVEL is that of gzip.
# ARCH names another architecture than that of this host.
set -euo pipefail
umask 022
program=${PROGRAM:+$(realpath "$PROGRAM")} out=${DIST:+$(realpath -m "$DIST")}
cd "$(dirname "$0")/.."
. scripts/arch.sh
target=${CARGO_TARGET_DIR:-target} level=${LEVEL:-9} work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
out=${out:-$target/dist}

if [[ -z $program ]]; then
  scripts/setup.sh build dist
  program=$(scripts/static.sh ringway)/ringway
fi
[[ -z $cross ]] || scripts/setup.sh +qemu-user "+binutils-${arch/_/-}-linux-gnu"
ringway() { ${cross:+"qemu-$arch"} "$program" "$@"; }
read -r _ version _ < <(ringway --version)

name=ringway-$version-$arch-linux
tree=$work/$name
mkdir -p "$tree/completions" "$work/dist" "$out"
# The names of functions stay, for backtraces.
"${cross}strip" --strip-debug -o "$tree/ringway" "$program"
chmod 755 "$tree/ringway"
for it in bash:ringway zsh:_ringway fish:ringway.fish; do
  ringway completions "${it%:*}" >"$tree/completions/${it#*:}"
done
scripts/packed.sh "$tree"
mv "$tree/clients" "$work"
rm -r "$tree/deploy/debian"
tar -C "$work" --owner=0 --group=0 --numeric-owner --sort=name -c "$name" |
  gzip -n "-$level" >"$work/dist/$name.tar.gz"

scripts/deb.sh "$tree" "$version" "$level" "$work/dist/ringway_${version}_$debian_arch.deb"

python=python3
if ! $python -c 'import hatchling' 2>/dev/null; then
  $python -m venv "$work/python"
  python=$work/python/bin/python
  $python -m pip install --quiet --disable-pip-version-check 'hatchling>=1.27'
fi
(cd "$work/clients/python" && $python -m hatchling build -t wheel -d "$work/dist" >/dev/null)

(cd "$work/dist" && sums=$(sha256sum -- *) && echo "$sums" >SHA256SUMS)
cp "$work"/dist/* "$out"
echo "dist: $(ringway --version) is in $out:"
ls "$work/dist"
