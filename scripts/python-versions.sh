#!/usr/bin/env bash
# Tests tasks, their values and their pools on the oldest and the newest supported Python.
# RINGWAY is the program to test with.
set -euo pipefail
cd "$(dirname "$0")/.."
RINGWAY=$(realpath "$RINGWAY")
export RINGWAY PYTHONPATH=$PWD/clients/python/src

for version in 3.10 3.15; do
  environment=$PWD/target/python-$version
  [[ -x $environment/bin/pip ]] || "$(scripts/interpreter.sh $version)" -m venv "$environment"
  "$environment/bin/pip" install --quiet --disable-pip-version-check pytest pydantic
  (cd clients/python && PATH=$environment/bin:$PATH &&
    pytest -k "not mypy" tests/test_{contexts,hints,tasks,task_values}.py)
done
