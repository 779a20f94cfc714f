#!/usr/bin/env bash
# Repeats the tests with faults under further seeds; see "A night of tests" in CONTRIBUTING.md.
# The arguments choose rows. A row begins passes for MINUTES, and fails if it takes 30 minutes.
# The variables below set the first seed and the counts of a pass.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${SEED:=$(date +%s)}" "${MINUTES:=20}" "${SIGKILLS:=100}" "${CUTS:=20000}" "${LOG_KIB:=8}"
: "${SCRIPTS:=2}" "${SIGTERMS:=20}" "${SEEDS:=200}" "${CLUSTERS:=30}" "${RUNS:=1000000}"
: "${CONNECTIONS:=10000}" "${LOOM_MAX_PREEMPTIONS:=6}" "${PROPTEST_CASES:=1000}" "${REPAIRS:=100}"
counts=(SEED SIGKILLS CUTS LOG_KIB SCRIPTS SIGTERMS RUNS CONNECTIONS REPAIRS)
counts+=(LOOM_MAX_PREEMPTIONS PROPTEST_CASES PROPTEST_RNG_SEED)
export "${counts[@]}" SEEDS CLUSTERS MINUTES
all=(kills cuts bits errors repairs stops idle loom model hosts sim backlogs chaos chaos-cluster)
all+=(fuzz busy-test busy-test-others busy-pytest)
programs=${CARGO_TARGET_DIR:-target}/debug

# Runs some tests of one test program. Fails if no test has such a name any more.
tests() {
    cargo test --workspace --quiet --test "$1" -- "${@:2}" |
        awk '{ print } /^test result: ok. [1-9]/ { ran = 1 } END { exit !ran }'
}

pass() {
    case $1 in
    kills) tests program killed:: ;;
    cuts) tests queue power::a_power_cut ;;
    bits) tests queue each_changed_bit_of_a_log a_log_that_is_cut_off --show-output ;;
    errors) tests queue power::an_error ;;
    repairs) tests program any_damage_leaves ;;
    stops) tests program sigterm_under_load ;;
    idle) tests program an_idle_connection --show-output ;;
    loom) tests ring_models --show-output ;;
    model) tests queue the_store_agrees_with_the_model &&
        PROPTEST_CASES=10 tests queue compaction_changes_only ;;
    hosts) SEEDS=$CLUSTERS tests simulation clusters_keep ;;
    sim) "$programs/ringway-sim" --seed "$SEED" --seeds "$SEEDS" ;;
    backlogs) "$programs/ringway-sim" --seed "$SEED" --seeds $((SEEDS / 4)) --backlog ;;
    chaos) make chaos DURATION=1m ;;
    chaos-cluster) make chaos DURATION=1m ARGS="--hosts 3" ;;
    fuzz) scripts/fuzz.sh ;;
    busy-*) (unset "${counts[@]}" SEEDS && scripts/busy.sh "${1#busy-}") ;;
    esac
}

# Other seeds change nothing in some rows, and one pass of others may take long.
if [[ ${1:-} == --row ]]; then
    while export PROPTEST_RNG_SEED=$SEED && echo "night: $2 with seed $SEED"; do
        pass "$2"
        [[ ! $2 =~ ^(bits|idle|loom|busy-.*)$ ]] && ((SECONDS < 60 * MINUTES)) || exit 0
        SEED=$((SEED + CUTS))
    done
fi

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
    timeout 30m scripts/night.sh --row "$name" &
    wait $! || { verdict=FAILED failed+=" $name"; }
    echo "night: $name $verdict in $((SECONDS - started)) s"
done
echo "night: seed $SEED took $SECONDS s; failed rows:${failed:- none}"
[[ -z $failed ]]
