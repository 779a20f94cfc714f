#!/usr/bin/env bash
# Installs the clients of other projects with which the tests use the SQS interface. The older
# boto3 still speaks the Query protocol.
set -euo pipefail
cd "$(dirname "$0")/.."

! cmp -s scripts/sqs.sh target/sqs/installed || exit 0
python3 -m venv --clear target/sqs
pip=(target/sqs/bin/pip install --quiet --disable-pip-version-check --no-compile)
# With kombu 5.7.0, a worker ends when one of its receives fails.
"${pip[@]}" boto3==1.45.8 'celery[sqs]==5.6.3' kombu==5.6.2
"${pip[@]}" --no-deps --target target/sqs/query boto3==1.28.80 botocore==1.31.80
npm install --silent --no-audit --no-fund --ignore-scripts --prefix target/sqs \
  sqs-consumer@11.6.0 @aws-sdk/client-sqs@3.758.0
cp scripts/sqs.sh target/sqs/installed
