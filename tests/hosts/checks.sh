#!/bin/sh
# The checks within a guest, for the driver in RINGWAY_DRIVER. The phase `serve` leaves acknowledged
# messages on the disk, which the phase `recover` must find after the power cut.
set -eu
cd "$(mktemp -d)"
trap 'code=$?; kill -9 $server; [ $code = 0 ] || tail -20 log; exit $code' EXIT
say() { echo "  [$(cut -d. -f1 /proc/uptime) s] $RINGWAY_DRIVER: $*"; }
fail() { say "FAILED: $*"; exit 1; }
queue() { ringway queue "$@" --connect-timeout 2m 2>>log; }
serve() { # Only the timeouts differ from the defaults, since emulation is slow.
  rm -f port
  ringway serve --data "/disk/$RINGWAY_DRIVER" --listen 127.0.0.1:0 --port-file port \
    --greeting-timeout 2m --frame-timeout 2m 2>>log &
  server=$!
  until [ -s port ]; do kill -0 $server || fail "the server does not start"; sleep 1; done
  export RINGWAY_ADDRESS="$(cat port)"
}
survive() { # QUEUE COUNT EVENT
  [ "$(queue take "$1" --count "$2" --ack)" = "$(seq "$2")" ] || fail "$3 has lost messages"
  say "all $2 acknowledged messages survive $3"
}

serve
[ "$1" = serve ] || { survive cut 1000 "the power cut"; exit; }
# Under emulation, Linux 5.10 can accept the first connection without waking the listener, probably
# when PAWS drops the last ACK of the handshake. The next connection frees it.
metrics() { timeout 60 wget -q -O metrics "http://$RINGWAY_ADDRESS/metrics"; }
metrics || metrics
say "$(grep -c '^ringway_connections{' metrics) shards, $(grep ^ringway_driver_info metrics)"
ringway load --check --messages 5000 --connect-timeout 2m >>log 2>&1 || fail "load --check"
say "load --check: $(tail -1 log)"

for name in killed cut; do queue declare $name >>log; done
for last in $(seq 100 100 100000); do
  seq $((last - 99)) "$last" | queue put killed >>log && echo "$last" >>acknowledged || break
done &
until grep -qsx 1000 acknowledged; do kill -0 $! || fail "a put was refused"; sleep 0.2; done
kill -9 $server $!
wait 2>>log
serve
survive killed "$(tail -1 acknowledged)" "kill -9 during puts"

# A shard that sleeps in iowait shows in every sample, while real I/O ends.
for sample in $(seq 50); do awk '/^procs_blocked/ { print $2 }' /proc/stat; sleep 0.1; done >blocked
blocked=$(sort -n blocked | sed -n 25p)
[ "$blocked" = 0 ] || fail "an idle server has $blocked tasks in iowait"
say "an idle server has no task in iowait"
seq 1000 | queue put cut >>log
