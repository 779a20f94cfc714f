#!/usr/bin/env bash
# Records the metrics of a healthy bridge, and of one whose broker is gone, for the test of the
# alert rules. It needs nats-server and curl, and takes over half a minute. The arguments are the
# paths of the programs `ringway` and `ringway-bridge`.
set -euo pipefail
ringway=$1 bridge=$2 pages=$(dirname "$0")/../tests/program/alerts folder=$(mktemp -d)
host=127.0.0.73 PATH+=:/usr/sbin
export RINGWAY_ADDRESS=$host
trap 'kill -KILL $(jobs -p); rm -r "$folder"' EXIT

# Stores the page when it has a line that matches.
record() {
  until curl -sf "http://$host:7317/metrics" >"$pages/$1" && grep -q "$2" "$pages/$1"; do
    ((SECONDS < 120))
    sleep 0.5
  done
}

nats-server --addr $host --log "$folder/log" &
broker=$!
"$ringway" serve --in-memory --listen $host --shards 1 --spin 0s &
until "$ringway" queue declare orders; do ((SECONDS < 30)) && sleep 0.5 || exit 1; done
"$bridge" --from queue:orders --group default --to "nats-core://$host/orders" --http $host:7317 &
"$ringway" queue put orders first
record bridge-healthy.txt '^ringway_bridge_copied_total.* 1$'
kill -KILL $broker
"$ringway" queue put orders second
record bridge-stalled.txt '^ringway_bridge_stalled.* 1$'
