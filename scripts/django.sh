#!/usr/bin/env bash
# Tests the backend for Django against the real server and PostgreSQL, and checks its types.
# RINGWAY is the program to test with; without it, it is built. PYTHON is the interpreter, which
# must be 3.12 or newer; without it, one is looked for. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/.."

# Prints the first interpreter that really runs: the shims of pyenv exist for all its versions.
find_python() {
  local python is_fit='import ensurepip, sys; sys.exit(sys.version_info < (3, 12))'
  for python in "$@"; do
    if "$python" -c "$is_fit" 2>/dev/null; then echo "$python" && return; fi
  done
  return 1
}

scripts/setup.sh python
if [[ ! -x ${RINGWAY:-} ]]; then
  scripts/setup.sh build
  cargo build --release --quiet --package ringway
  RINGWAY=${CARGO_TARGET_DIR:-target}/release/ringway
fi
RINGWAY=$(realpath "$RINGWAY")
export RINGWAY

environment=$PWD/target/django conda=$PWD/target/django-python
[[ -z ${PYTHON:-} ]] || environment+=-$(command -v "$PYTHON" | cksum | cut -d' ' -f1)
if ! "$environment/bin/python" -m pip --version &>/dev/null; then
  found=(python3 python3.{12..19} "${PYENV_ROOT:-$HOME/.pyenv}"/versions/3.*/bin/python3)
  python=${PYTHON:-$(find_python "${found[@]}" "$conda/bin/python3" || true)}
  if [[ -z $python ]] && command -v micromamba >/dev/null; then
    micromamba create --quiet -y -p "$conda" -c conda-forge python=3.13
    python=$conda/bin/python3
  fi
  if ! find_python "$python" >/dev/null; then
    echo "Django 6 needs Python 3.12 or newer with venv: install that, or micromamba" >&2
    exit 1
  fi
  "$python" -m venv --clear "$environment"
fi
PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check "clients/python[test-django]"

(($#)) || scripts/released.sh f51c540f/site_with_django.py
cd clients/python
mypy --cache-dir "$environment/mypy" src/ringway/django/{,management/commands/}*.py \
  tests_django/*.py tests_django/shop
pytest -o pythonpath="tests tests_django" tests_django "$@"
