"""The jobs of `applications.py`, and a worker that runs them with boto3."""

import os
from contextlib import suppress
from pathlib import Path

from harness import client, until


def run(job):
    Path(os.environ["JOBS"], job).touch()
    if job == "failing":
        raise ValueError("this job always fails")
    until(lambda: job != "slow" or Path(os.environ["JOBS"], "go").exists())


if __name__ == "__main__":
    sqs = client((None, None), attempts=12)
    while True:
        for got in sqs.receive_message(QueueUrl="celery", WaitTimeSeconds=20).get("Messages", []):
            with suppress(ValueError):
                run(got["Body"])
                sqs.delete_message(QueueUrl="celery", ReceiptHandle=got["ReceiptHandle"])
