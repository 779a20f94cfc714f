#!/usr/bin/env bash
# Runs a Python program of tests/released/ that needs Go or Django, with the program in RINGWAY.
set -euo pipefail
folder=$(realpath "$(dirname "$0")/../tests/released") links=$(mktemp -d)
trap 'rm -r "$links"' EXIT
ln -s "$RINGWAY" "$links/ringway"
PATH=$links:$PATH PYTHONPATH=$folder/7930bb43 python3 -B "$folder/$1"
