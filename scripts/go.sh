#!/usr/bin/env bash
# Tests the Go client: gofmt, go vet, and its tests against the real server with the race detector.
# RINGWAY is the program to test with; without it, it is built. Arguments go to `go test`, or are:
# `install` (only Go), `worker` (builds that of chaos, prints its path), `bench`, `run` or `build`.
set -euo pipefail
cd "$(dirname "$0")/.."
oldest=23 pinned=1.26.3 target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export GOTOOLCHAIN=local GOPROXY=off GOFLAGS=-buildvcs=false GOWORK=off
is_recent() { [[ $("$1" version 2>&-) =~ \ go1\.([0-9]+) ]] && ((BASH_REMATCH[1] >= oldest)); }
find_go() {
  for go in "$(command -v go)" "$target/go/bin/go" /usr/lib/go-1.*/bin/go; do
    ! is_recent "$go" || { PATH=$(dirname "$go"):$PATH; return; }
  done
  return 1
}
install_go() {
  package=$(apt-cache search '^golang-1\.[0-9]+-go$' 2>&- | cut -d' ' -f1 | sort -V | tail -1) || :
  if [[ $package =~ 1\.([0-9]+) ]] && ((BASH_REMATCH[1] >= oldest)); then
    scripts/setup.sh build "+$package"
  elif command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$target/go" --channel conda-forge "go-nocgo=$pinned"
  fi
}
exec 9<scripts/go.sh && flock 9 # tests run this side by side, and must not find half a Go
find_go || { install_go >&2 && find_go; } && exec 9<&- ||
  { echo "go: put Go 1.$oldest or newer on PATH, or install micromamba" >&2; exit 1; }
case ${1:-} in install) exit 0 ;; build) CGO_ENABLED=0 exec go "$@" ;; esac
if [[ ${1:-} != @(worker|run) && ! -x ${RINGWAY:-} ]]; then
  scripts/setup.sh build
  cargo build --release --quiet --package ringway
  RINGWAY=$target/release/ringway
fi
[[ ${1:-} == @(worker|run) ]] || { RINGWAY=$(realpath "$RINGWAY") && export RINGWAY; }
if [[ ${1:-} == bench ]]; then
  scripts/setup.sh build +redis-server +golang-github-gomodule-redigo-dev
  CGO_ENABLED=0 exec go run -C bench/go . "${@:2}"
fi

# All other builds have the same flags, so that the standard library is compiled only once.
export CGO_ENABLED=1 CC=${CC:-cc} GOFLAGS+=" -race -gcflags=all=-dwarf=false"
[[ ${1:-} != run ]] || exec go "$@"
if [[ ${1:-} == worker ]]; then
  go build -C tests/chaos/application/go -o "$target/go-worker"
  exec echo "$target/go-worker"
fi
unformatted=$(gofmt -l clients/go bench/go tests)
[[ -z $unformatted ]] || { echo "go: run gofmt -w on:" $unformatted >&2; exit 1; }
for it in clients/go bench/go/application tests/{*,*/*}/go; do go vet -C "$it" ./...; done
go test -C clients/go -count=1 ./... "$@"
