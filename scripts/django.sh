#!/usr/bin/env bash
# Tests the backend for Django against the real server and PostgreSQL, and checks its types.
# RINGWAY is the program to test with; without it, it is built. PYTHON is the interpreter, which
# must be 3.12 or newer; without it, one is looked for. Arguments go to pytest.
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

environment=$PWD/target/django
[[ -z ${PYTHON:-} ]] || environment+=-$(command -v "$PYTHON" | cksum | cut -d' ' -f1)
if ! "$environment/bin/python" -m pip --version &>/dev/null; then
  python=${PYTHON:-$(scripts/interpreter.sh 3.13 3.12 3.14)}
  "$python" -m venv --clear "$environment"
fi
PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check "clients/python[test-django]"

cd clients/python
mypy --cache-dir "$environment/mypy" src/ringway/django/{,management/commands/}*.py \
  tests_django/*.py tests_django/shop
pytest -o pythonpath="tests tests_django" tests_django "$@"
