#!/usr/bin/env bash
# Builds the image `ringway` with the last stage of deploy/Dockerfile, so it pulls no base image.
# PROGRAM is used in place of a new build. ENGINE is docker or podman.
set -euo pipefail
umask 022
program=${PROGRAM:+$(realpath "$PROGRAM")} work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$(dirname "$0")/.."
engine=${ENGINE:-$(command -v podman || command -v docker)} ||
  { echo "image: install Podman or Docker" >&2; exit 1; }
[[ $program ]] || program=$(scripts/static.sh ringway)/ringway

mkdir -p "$work"/{image,owned/{data,backup,tmp}}
install --strip "$program" "$work/image/ringway"
libraries=$(ldd "$program" 2>/dev/null | grep -o '/[^ ]*') || true # a static one has none
cp -L --parents -t "$work/image" /etc/ssl/certs/ca-certificates.crt $libraries
sed -n '/^FROM scratch/,$ { s/ --from=build//; p }' deploy/Dockerfile >"$work/Dockerfile"
"$engine" build --tag ringway "$work"
