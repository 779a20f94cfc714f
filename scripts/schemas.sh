#!/usr/bin/env bash
# Installs the programs with which the tests validate the manifests in deploy/ and the OpenAPI
# description. The packages contain their schemas, so the tests need no network.
set -euo pipefail
cd "$(dirname "$0")/.."

[[ -x target/schemas/bin/pip ]] || python3 -m venv target/schemas
target/schemas/bin/pip install --quiet --disable-pip-version-check \
  kubernetes-validate==1.37.0 check-jsonschema==0.40.0 PyYAML==6.0.5 schemathesis==4.32.5
