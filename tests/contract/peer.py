"""The Python peer of the contract: see README.md. `ringway work` runs the tasks of `app`."""

from __future__ import annotations

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import ringway

STEP = json.loads(os.environ["STEP"])
app = ringway.Tasks(STEP["queue"], track=None)


def note(name: str, line: str) -> None:
    with open(name, "ab", buffering=0) as file:
        file.write(f"{line}\n".encode())


@app.task
def echo(value: Any) -> Any:
    return value


@app.task
def alarm(failed: ringway.FailedJob) -> None:
    note("alarms", f"{failed.id} {failed.error!r}")


@app.task
def run(id: str, does: str) -> None:
    job = ringway.current_job()
    note("runs", id + "+" * job.continues_session)
    if does == "stream":
        job.progress("one")
        if job.deliveries > 1:
            return job.progress("two")
    if does in ("fail", "stream"):
        raise OSError("it has failed")
    if does == "reject":
        raise ringway.Reject("it was rejected")
    if does == "crash":
        time.sleep(0.3)
        os._exit(1)
    if does == "outlast":
        time.sleep(1)
    while does in ("wait", "obey") and not os.path.exists("open"):
        if does == "obey" and job.cancelled:
            raise OSError("it was told to stop")
        time.sleep(0.02)


if STEP.get("version", 2) == 2:
    app.task(lambda: None, name="new")


def put() -> None:
    retries = STEP["attempts"] - 1 if "attempts" in STEP else None
    task = ringway.Tasks(STEP["queue"], track=None).task(
        lambda *args: None, name=STEP["task"], retries=retries
    )
    options = {name: STEP[name] for name in ("key", "priority", "on_failure") if name in STEP}
    timeout = STEP["timeout_ms"] / 1000 if "timeout_ms" in STEP else None
    task.options(id=STEP["put"], timeout=timeout, **options).put(*STEP["args"])


def call() -> None:
    words, payload = [STEP["call"]], json.dumps({"task": STEP["task"], "args": STEP["args"]})
    options = {name: STEP[name] for name in ("session", "attempts") if name in STEP}
    try:
        for part in app.queue.call(payload, timeout=90, **options):
            words.append("done" if part.is_result else f"{part.attempt}:{part.payload.decode()}")
    except ringway.JobFailed as error:
        words.append(repr(str(error)))
    note("answers", " ".join(words))


def flood(queue: ringway.Queue) -> None:
    while not os.path.exists("open"):
        began = time.monotonic()
        queue.put(STEP["flood"])
        note("puts", f"{STEP['flood']} {(time.monotonic() - began) * 1000:.0f}")
        time.sleep(0.01)


def produce() -> None:
    with ringway.connect() as client:
        queue = client.declare(STEP["queue"], deliveries_max=STEP["deliveries_max"])
        note("declared", STEP["put"])
        while not os.path.exists("open"):
            time.sleep(0.02)
        queue.put(json.dumps({"task": STEP["task"], "args": STEP["args"]}), id=STEP["put"])


if __name__ == "__main__":
    if "deliveries_max" in STEP:
        produce()
    elif "put" in STEP:
        put()
    elif "flood" in STEP:
        with ringway.connect() as client, ThreadPoolExecutor(4) as threads:
            list(threads.map(flood, [client.declare(STEP["queue"])] * 4))
    elif "call" in STEP:
        call()
    elif "rename" in STEP:
        app.queue.rename(STEP["rename"])
    else:
        app.work(STEP["concurrency"], drain=STEP["drain_ms"] / 1000, move_sessions=STEP["moves"])
