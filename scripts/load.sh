#!/bin/sh
# Drives a running server with load. Without arguments it runs three usual loads; arguments are
# those of `ringway load` for one load, such as `--scenario spike` or `--op put --size 1KiB`.
# Threads, connections and queues fit this host and the shards of the server (--fit).
# RINGWAY_ADDRESS and RINGWAY_TOKEN name the server, DURATION (5s) is that of each usual load, and
# RINGWAY is the program: by default the one of this archive, an installed one, or one built here.
set -eu
root=$(dirname "$(readlink -f "$0")")/..
target=${CARGO_TARGET_DIR:-$root/target}
ringway=${RINGWAY:-$(PATH=$root:$PATH:$target/release:$target/demo command -v ringway)} || {
  echo "$0: ringway is not installed: install it, or set RINGWAY to the program" >&2
  exit 127
}
[ $# -eq 0 ] || exec "$ringway" load --fit "$@"

load() {
  printf '== %s\n' "$1"
  shift
  "$ringway" load --fit --duration "${DURATION:-5s}" "$@"
}
load "batches of 256 messages" --batch 256
load "one message a request" --batch 1
load "round trip of one put" --op put --pipeline 1 --connections 1
