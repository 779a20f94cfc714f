#!/usr/bin/env bash
# The three hosts of docs/load.md, within new namespaces. $0 is the program. Each load host has a
# folder, and `ssh` and `scp` lead there.
set -euo pipefail
trap 'kill $(jobs -p) 2>&- || true' EXIT
export PATH=$(dirname "$0"):$PATH:/usr/sbin RINGWAY_CONNECT_TIMEOUT=90s
mount -t tmpfs none /run
ip link set lo up
ip address add 10.0.0.1/32 dev lo
for number in 1 2; do
  mkdir load$number
  ip netns add load$number
  ip link add to$number up type veth peer name server netns load$number
  ip address add 10.0.$number.1/24 dev to$number
  ip -n load$number address add 10.0.$number.2/24 dev server
  ip -n load$number link set server up
  ip -n load$number route add default via 10.0.$number.1
done
ssh() { (cd "$1" && exec nsenter "--net=/run/netns/$1" "${@:2}"); }
scp() { cp "${@/://}"; }
