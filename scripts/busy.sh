#!/usr/bin/env bash
# Runs the tests of some targets of the Makefile beside a process that wants a whole CPU, to find
# those that fail by chance.
set -euo pipefail
cd "$(dirname "$0")/.."
(($#)) || set -- test test-slow test-others pytest
[[ $* == test ]] || make programs
make build
while :; do :; done &
trap 'kill $!' EXIT
make --keep-going BUILT=yes "$@"
