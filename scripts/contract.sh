#!/usr/bin/env bash
# Runs the cases of tests/contract with the workers of all languages. It uses the programs that
# `make build` has built. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

scripts/setup.sh python
environment=$target/contract
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check pytest pytest-xdist tomli

export RINGWAY=$target/debug/ringway RUST_PEER=$target/debug/ringway-contract-peer
export GO_PEER=$target/go-peer FIRST_PORT=19250
export PYTHONPATH=$PWD/clients/python/src:$PWD/clients/python/tests
scripts/go.sh build -C tests/contract/go -o "$GO_PEER"
pytest --quiet -p no:cacheprovider --numprocesses 3 tests/contract "$@"
