#!/usr/bin/env bash
# Prints the path of a Python with venv that has one of the versions in the arguments. If the host
# has none, micromamba installs the first version in target/.
set -euo pipefail
cd "$(dirname "$0")/.."

# The shims of pyenv exist for all its versions, so each candidate has to run.
is_fit='import ensurepip, sys; sys.exit("%d.%d" % sys.version_info[:2] not in sys.argv)'
conda=$PWD/target/conda-python-$1
for python in python3 "${@/#/python}" "${PYENV_ROOT:-$HOME/.pyenv}"/versions/3.*/bin/python3 \
  "$conda/bin/python3"; do
  if "$python" -c "$is_fit" "$@" 2>/dev/null; then command -v "$python" && exit; fi
done
if ! command -v micromamba >/dev/null; then
  echo "this needs Python $1 with venv: install that, or micromamba" >&2
  exit 1
fi
micromamba create --quiet -y -p "$conda" -c conda-forge "python=$1" >&2
echo "$conda/bin/python3"
