#!/bin/sh
# Finds the number of shards for this host. It starts servers of its own, and leaves a running one
# alone. Arguments are those of `ringway tune`, such as `--batch 256` or `--scratch /var/tmp`.
# RINGWAY is the program: by default the one of this archive, an installed one, or one built here.
set -eu
root=$(dirname "$(readlink -f "$0")")/..
target=${CARGO_TARGET_DIR:-$root/target}
ringway=${RINGWAY:-$(PATH=$root:$PATH:$target/release:$target/demo command -v ringway)} || {
  echo "$0: ringway is not installed: install it, or set RINGWAY to the program" >&2
  exit 127
}
exec "$ringway" tune "$@"
