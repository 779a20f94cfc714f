#!/usr/bin/env bash
# Runs the examples of the manual in the folder MANUAL with today's program and clients.
set -euo pipefail
cd "$(dirname "$0")/../.."
make programs build
export RINGWAY=${CARGO_TARGET_DIR:-target}/debug/ringway

scripts/go.sh -run TheFirstExample
scripts/python.sh tests/test_{page,grpc_page,shop,flows,workers,tasks,work,large_messages}.py \
  tests/test_workers_functions.py -k "page or example or shop"
unset RINGWAY
commands=(pages:: flow:: wire:: work::languages:: load::results:: load::scenarios:: its_document)
scripts/tests.sh "${commands[@]}"
scripts/tests.sh others "${commands[@]}"
cargo test --workspace --quiet --doc Page
