#!/usr/bin/env bash
# One row of night.sh. It begins passes for MINUTES. The other variables are the counts of a pass.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${MINUTES:=20}" "${SIGKILLS:=100}" "${CUTS:=20000}" "${LOG_KIB:=8}" "${SCRIPTS:=2}"
: "${SIGTERMS:=20}" "${SEEDS:=200}" "${CLUSTERS:=30}" "${RUNS:=1000000}" "${REPAIRS:=100}"
: "${CONNECTIONS:=10000}" "${LOOM_MAX_PREEMPTIONS:=4}" "${PROPTEST_CASES:=1000}"
counts=(SEED SIGKILLS CUTS LOG_KIB SCRIPTS SIGTERMS RUNS CONNECTIONS REPAIRS)
counts+=(LOOM_MAX_PREEMPTIONS PROPTEST_CASES PROPTEST_RNG_SEED) && export "${counts[@]}"
simulator=${CARGO_TARGET_DIR:-target}/debug/ringway-sim

# Runs some tests of one test program. Fails if no test has such a name any more.
tests() {
    cargo test --workspace --quiet --test "$1" -- "${@:2}" |
        awk '{ print } /^test result: ok. [1-9]/ { ran = 1 } END { exit !ran }'
}

while PROPTEST_RNG_SEED=$SEED && echo "night: $1 with seed $SEED"; do
    case $1 in
    kills) tests program killed:: ;;
    cuts) tests storage power::a_power_cut ;;
    bits) tests storage each_changed_bit_of_a_log a_log_that_is_cut_off --show-output ;;
    errors) tests storage power::an_error ;;
    repairs) tests program any_damage_leaves ;;
    stops) tests program sigterm_under_load ;;
    loads) tests program random_loads replaces_a_lost_connection ;;
    idle) tests program an_idle_connection --show-output ;;
    loom) tests ring_models --show-output ;;
    model) tests queue the_store_agrees_with_the_model fairness::
        PROPTEST_CASES=10 tests queue compaction_changes_only ;;
    hosts) SEEDS=$CLUSTERS tests simulation clusters_keep real_shards ;;
    sim) "$simulator" --seed "$SEED" --seeds "$SEEDS" ;;
    backlogs) "$simulator" --seed "$SEED" --seeds $((SEEDS / 4)) --backlog ;;
    swarm | compare | requests) "$simulator" --seed "$SEED" --seeds "$SEEDS" "--$1" ;;
    year) "$simulator" --seed "$SEED" --seeds 2 --year ;;
    long-planes) NIGHT=yes tests planes ;;
    long-hosts) (unset SEED SEEDS; NIGHT=yes tests simulation) ;;
    long-tests) (unset SEED SEEDS; NIGHT=yes scripts/tests.sh $(grep -v '#' tests/at-night.txt)) ;;
    consumers) BACKLOG_MB=${BACKLOG_MB:-50} tests program consumers:: --include-ignored ;;
    chaos) make chaos DURATION=1m ;;
    chaos-cluster) make chaos DURATION=1m ARGS="--hosts 3" ;;
    chaos-requests) for it in 1 3; do make chaos DURATION=1m ARGS="--requests --hosts $it"; done ;;
    fuzz) scripts/fuzz.sh ;;
    busy-*) (unset "${counts[@]}" SEEDS && scripts/busy.sh "${1#busy-}") ;;
    esac
    # Another seed changes nothing in some rows, and one pass of others may take long.
    [[ ! $1 =~ ^(bits|idle|loom|consumers|(long|busy)-.*)$ ]] && ((SECONDS < 60 * MINUTES)) || break
    SEED=$((SEED + CUTS))
done
