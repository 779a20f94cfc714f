#!/usr/bin/env bash
# Tests the Python client: installs it as a user would, runs its tests against the real server, and
# has mypy and ruff look at it. RINGWAY is the program to test with; without it, it is built.
# PYTHON is another interpreter to test with. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/setup.sh python
if [[ ! -x ${RINGWAY:-} ]]; then
  scripts/setup.sh build
  cargo build --release --quiet --package ringway
  RINGWAY=${CARGO_TARGET_DIR:-target}/release/ringway
fi
RINGWAY=$(realpath "$RINGWAY")
export RINGWAY

environment=$PWD/target/python
[[ -z ${PYTHON:-} ]] || environment+=-$(command -v "$PYTHON" | cksum | cut -d' ' -f1)
[[ -x $environment/bin/pip ]] || "${PYTHON:-python3}" -m venv "$environment"
PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check "clients/python[test]"

cd clients/python
scripts=(../../bench/{ageing,application,shapes,fast_paths,overview,pauses,tasks,versions}.py)
scripts+=(../../scripts/sandbox.py)
example=../../deploy/balancer/shop.py tests=(../../tests/program/sqs/{promises,proxies,recipe}.py)
tests+=(../../tests/program/consumers ../../tests/{k6.py,contract})
tests+=(../../tests/release-check)
ruff check --quiet --config pyproject.toml . "${scripts[@]}" $example
ruff check --quiet --config pyproject.toml --ignore D1 "${tests[@]}"
ruff format --check --quiet --config pyproject.toml . "${scripts[@]}" $example "${tests[@]}"
mypy
mypy "${scripts[@]}"
mypy --ignore-missing-imports $example
# Most tests wait for servers and timers. Those of one file share their fixtures.
pytest --numprocesses 3 --dist loadfile "$@"
