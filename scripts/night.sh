#!/usr/bin/env bash
# Runs the tests with faults at much larger counts than `make check`; see "A night of tests" in
# CONTRIBUTING.md. The arguments choose rows. The variables below set the seed and the counts.
set -euo pipefail
cd "$(dirname "$0")/.."
: "${SEED:=$(date +%s)}" "${SIGKILLS:=3000}" "${CUTS:=1000000}" "${LOG_KIB:=64}" "${SCRIPTS:=20}"
: "${SIGTERMS:=200}" "${SEEDS:=20000}" "${RUNS:=100000000}" "${CONNECTIONS:=10000}"
: "${LOOM_MAX_PREEMPTIONS:=6}" "${PROPTEST_CASES:=20000}" "${REPEATS:=10}"
counts=(SEED SIGKILLS CUTS LOG_KIB SCRIPTS SIGTERMS RUNS CONNECTIONS)
counts+=(LOOM_MAX_PREEMPTIONS PROPTEST_CASES PROPTEST_RNG_SEED) PROPTEST_RNG_SEED=$SEED
export "${counts[@]}"
all=(kills cuts bits errors stops idle loom model hosts sim fuzz busy)

# Runs some tests of one test program. Fails if no test has such a name any more.
tests() {
    cargo test --workspace --quiet --test "$1" -- "${@:2}" |
        awk '{ print } /^test result: ok. [1-9]/ { ran = 1 } END { exit !ran }'
}

row() {
    case $1 in
    kills) tests program killed:: ;;
    cuts) tests queue power::a_power_cut ;;
    bits) tests queue each_changed_bit_of_a_log a_log_that_is_cut_off --show-output ;;
    errors) tests queue power::an_error ;;
    stops) tests program sigterm_under_load ;;
    idle) tests program an_idle_connection --show-output ;;
    loom) tests ring_models --show-output ;;
    model) tests queue the_store_agrees_with_the_model &&
        PROPTEST_CASES=100 tests queue compaction_changes_only ;;
    hosts) SEEDS=${CLUSTERS:-1000} tests simulation clusters_keep ;;
    sim) cargo test --workspace --quiet --no-run --test planes &&
        "${CARGO_TARGET_DIR:-target}/debug/ringway-sim" --seed "$SEED" --seeds "$SEEDS" ;;
    fuzz) scripts/fuzz.sh ;;
    busy) (unset "${counts[@]}" && scripts/busy.sh "$REPEATS") ;;
    *) echo "night: there is no row $1; choose from: ${all[*]}" >&2 && exit 64 ;;
    esac
}

echo "night: seed $SEED, commit $(git describe --always --dirty), kernel $(uname -r)"
failed=
for name in "${@:-${all[@]}}"; do
    started=$SECONDS verdict=passed
    row "$name" || { verdict=FAILED failed+=" $name"; }
    echo "night: $name $verdict in $((SECONDS - started)) s"
done
echo "night: seed $SEED took $SECONDS s; failed rows:${failed:- none}"
[[ -z $failed ]]
