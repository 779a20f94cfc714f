"""The function of the Python pools. worker.js does the same work in JavaScript.

As a program, this is a pool of threads with the flags of `ringway work`.
"""

import argparse
import json
import re
import time

import ringway

import ledger

LONG_BYTES = 150_000
COUNTS: dict[bytes, int] = {}


def handle(job: ringway.Job) -> str:
    """Does a step of a workflow or a call, and notes when it begins and ends."""
    text = job.payload.decode()
    case = re.findall(r"[a-z]+-\d+", text)[0]
    if "step" in job.headers:
        step, attempt, task = job.headers["step"].decode(), "1", "0"
    else:
        step, attempt, task = job.headers["ringway-correlation"].decode().split("/")[-3:]
    with ledger.run(job, {"case": case, "step": step, "attempt": int(attempt), "task": int(task)}):
        time.sleep(job.sequence * 37 % 200 / 1000)
        return work(job, case, step, int(attempt))


def work(job: ringway.Job, case: str, step: str, attempt: int) -> str:
    """The result names the step and its payload, so it shows the way that the data has taken."""
    text, error = job.payload.decode(), f"{step} fails for {case}."
    if step == "rejected":
        raise ringway.Reject(error)
    if step == "broken" or (step, attempt) == ("flaky", 1):
        raise ValueError(error)
    if (step, job.deliveries) == ("stumbling", 1):
        raise ValueError(error)
    if step == "split":
        return json.dumps([f"{text} {item}" for item in "abc"])
    if step == "gated":
        ledger.mark(case, "begun").touch()
        while ledger.PATH.exists() and not ledger.mark(case, "open").exists():
            time.sleep(0.02)
    if step == "counted":
        ledger.count(case, job, COUNTS)
    if step == "stream":
        for part in "0123":
            job.progress(part)
            time.sleep(0.1)
    if step == "ship":
        time.sleep(0.5)
    if step == "long":
        job.progress("half of it")
        return f"{step}({text})".ljust(LONG_BYTES, ".")
    return f"{step}({text})"


def open_queue(client: ringway.Client, name: str) -> ringway.Queue:
    """The first request of a client does not wait for a server that is away."""
    while True:
        try:
            return client.open(name)
        except (ConnectionError, TimeoutError, ringway.Draining, ringway.Overloaded):
            time.sleep(0.2)


def main() -> None:
    """Runs the jobs of a queue until SIGTERM."""
    parser = argparse.ArgumentParser()
    for name in ["--queue", "--address", "--token-file", "--drain"]:
        parser.add_argument(name, required=True)
    for name in ["--deliveries-max", "-n"]:
        parser.add_argument(name, type=int, required=True)
    flags = parser.parse_args()
    with ringway.connect(flags.address, token_file=flags.token_file) as client:
        queue = open_queue(client, flags.queue)
        queue.work(handle, flags.n, attempts=flags.deliveries_max, drain=flags.drain)


if __name__ == "__main__":
    main()
