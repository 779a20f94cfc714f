#!/usr/bin/env bash
# Repeats the tests with faults under further seeds; see docs/internals/testing.md.
# The arguments choose rows. A row fails if it takes 30 minutes.
set -euo pipefail
cd "$(dirname "$0")/.."
export SEED=${SEED:-$(date +%s)}
all=(kills cuts bits errors repairs stops loads idle loom model hosts sim backlogs chaos{,-cluster})
all+=(swarm compare long-{planes,hosts,tests} consumers fuzz busy-test{,-slow,-others} busy-pytest)
all+=(year requests chaos-requests)

for name in "$@"; do
    [[ " ${all[*]} " == *" $name "* ]] && continue
    echo "night: there is no row $name; choose from: ${all[*]}" >&2 && exit 64
done
echo "night: seed $SEED, commit $(git describe --always --dirty), kernel $(uname -r)"
make build
failed=
trap 'kill $!; exit 130' INT TERM
for name in "${@:-${all[@]}}"; do
    started=$SECONDS verdict=passed
    timeout 30m scripts/night-row.sh "$name" &
    wait $! || { verdict=FAILED failed+=" $name"; }
    echo "night: $name $verdict in $((SECONDS - started)) s"
done
echo "night: seed $SEED took $SECONDS s; failed rows:${failed:- none}"
[[ -z $failed ]]
