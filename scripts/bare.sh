#!/usr/bin/env bash
# Runs a command with only those programs on PATH that every Debian has or that the README names, so
# that an installed tool cannot hide a missing one. nextest stays, since it only starts the tests.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
chmod a+rx "$folder" # some tests change their user

dpkg-query --show --showformat '${Essential} ${Package}\n' | sed -n 's/^yes //p' |
  xargs dpkg-query --listfiles | grep -E '^(/usr)?/bin/[^/]+$' |
  while read -r program; do ln -sf "$program" "$folder"; done
for name in awk which make cargo rustc rustdoc cc as ld ar cargo-nextest; do
  ! program=$(command -v $name) || ln -sf "$program" "$folder"
done
# A version manager puts a script in front of Python.
ln -s "$(python3 -c 'import sys; print(sys.executable)')" "$folder/python3"
PATH=$folder "$@"
