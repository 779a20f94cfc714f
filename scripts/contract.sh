#!/usr/bin/env bash
# Runs the cases of tests/contract with the workers of all languages. It uses the programs that
# `make build` has built. Arguments go to pytest, or with --restarts to tests/contract/restarts.py,
# which uses the release programs.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

scripts/setup.sh python
environment=$target/contract
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check pytest pytest-xdist tomli

[[ " $* " == *" --restarts"* ]] && profile=release || profile=debug
export RINGWAY=$target/$profile/ringway RUST_PEER=$target/$profile/ringway-contract-peer
export GO_PEER=$target/go-peer FIRST_PORT=19250
export PYTHONPATH=$PWD/clients/python/src:$PWD/clients/python/tests
scripts/go.sh build -C tests/contract/go -o "$GO_PEER"
if [[ $profile == release ]]; then
  scripts/setup.sh build +iproute2
  exec unshare --map-root-user --net --mount python3 tests/contract/restarts.py "$@"
fi
pytest --quiet -p no:cacheprovider --numprocesses 3 tests/contract "$@"
