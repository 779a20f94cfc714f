#!/usr/bin/env bash
# One part of run.sh. The parts `old` and `dist` build the programs for the others.
set -euo pipefail
cd "$(dirname "$0")/../.."
released=938ff094 target=$(realpath -m "${CARGO_TARGET_DIR:-target}") here=tests/release-check
work=$target/release-check
export OLD=$work/$released BUILT_DIST=$work/dist RINGWAY=$work/new/ringway FIRST_PORT=18250

built() { [[ -x $2 ]] || { echo "release-check: run the part $1 first" >&2; exit 1; }; }
[[ $1 != @(manual|clients|data|upgrades) ]] || built old "$OLD/bin/ringway"
[[ $1 == @(old|dist|manual|git|night) ]] || built dist "$RINGWAY"

tests() {
  scripts/setup.sh dist
  [[ -x $work/python/bin/pip ]] || python3 -m venv "$work/python"
  "$work/python/bin/pip" install --quiet --disable-pip-version-check pytest
  PYTHONPATH=$PWD/clients/python/src:$PWD/clients/python/tests ${within:-} \
    "$work/python/bin/pytest" -p no:cacheprovider -o faulthandler_timeout=0 --tb=short "$@"
}
upgrade() {
  cargo run --quiet --package ringway-chaos --bin ringway-chaos -- --program "$RINGWAY" \
    --upgrade-from "$OLD/bin/ringway" --hosts 3 --duration 45s "$@"
}

case $1 in
old) scripts/setup.sh build; mkdir -p "$OLD"; git archive $released | tar -x -C "$OLD"
  patch --quiet --directory "$OLD" --strip 1 <$here/steps.patch
  SOURCE_COMMIT=$released cargo install --locked --force --debug --path "$OLD" --root "$OLD" \
    --target-dir "$OLD/target" ;;
dist) rm -rf "$BUILT_DIST" "$work/new" && mkdir -p "$work/new"
  DIST=$BUILT_DIST scripts/dist.sh
  tar -xf "$BUILT_DIST"/*.tar.gz --strip-components=1 -C "$work/new" ;;
manual) unset RINGWAY BUILT_DIST; MANUAL=$OLD $here/manual.sh ;;
clients | data | git) tests "$here/test_$1.py" ;;
upgrades) upgrade; upgrade --groups 6 ;;
packages) tests clients/python/tests/test_dist.py ;;
compose) ((EUID == 0)) || { echo "release-check: run the part compose as root" >&2; exit 1; }
  scripts/setup.sh +{podman,podman-compose,runc,netavark,aardvark-dns,iptables,iproute2}
  within="unshare --net --mount" tests $here/test_compose.py ;;
night) unset RINGWAY BUILT_DIST # it builds its own
  MINUTES=${MINUTES:-0} scripts/night.sh ${ROWS:-} ;;
hosts) env "PROGRAM_$(uname -m | tr a-z A-Z)=$RINGWAY" tests/hosts/run.sh ${GUESTS:-} ;;
esac
