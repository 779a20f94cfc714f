"""Measures Python's tasks with a server that stores its queues: many puts, and jobs that wait.

    python3 bench/tasks.py target/release/ringway [--jobs 10000] [--rounds 5]

It needs the package ``ringway``. Each worker is a new process, so that its memory is its own.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import resource
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from statistics import median

import ringway

SLEEP_SECONDS = 0.5
CONCURRENCY = 1000


def puts(address: str, queue: str, jobs: int, together: bool) -> float:
    """The jobs a second that are stored."""
    app = ringway.Tasks(queue, address)
    wait = app.task(name="wait")(lambda number: None)
    app.queue.describe()
    began = time.perf_counter()
    if together:
        app.put_many(wait.prepare(number) for number in range(jobs))
    else:
        for number in range(jobs):
            wait.put(number)
    seconds = time.perf_counter() - began
    assert app.queue.stat()["ready"] == jobs
    app.close()
    return jobs / seconds


def work(address: str, queue: str, jobs: int) -> tuple[float, float]:
    """The jobs a second from the call of ``work`` to its return, and the peak memory in MiB."""
    app, stop, done = ringway.Tasks(queue, address), threading.Event(), set()

    @app.task
    async def wait(number: int) -> None:
        await asyncio.sleep(SLEEP_SECONDS)
        done.add(number)
        if len(done) == jobs:
            stop.set()

    began = time.perf_counter()
    app.work(CONCURRENCY, stop=stop)
    seconds = time.perf_counter() - began
    assert app.queue.stat()["messages"] == 0
    return jobs / seconds, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def measure(address: str, number: int, jobs: int) -> dict[str, float]:
    """One round."""
    alone = puts(address, f"alone-{number}", jobs, together=False)
    together = puts(address, f"together-{number}", jobs, together=True)
    with multiprocessing.get_context("spawn").Pool(1) as process:
        rate, memory = process.apply(work, (address, f"together-{number}", jobs))
    return {
        "put, jobs a second": alone,
        "put_many, jobs a second": together,
        "put_many against put": together / alone,
        "work, jobs a second": rate,
        "work, peak MiB": memory,
    }


def main() -> None:
    """Prints the median, the least and the most of each figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        port = Path(folder, "port")
        flags = ["--listen", "127.0.0.1:0", "--shards", "1", "--spin", "0s", f"--port-file={port}"]
        server = subprocess.Popen([given.program, "serve", "--data", f"{folder}/data", *flags])
        try:
            while not port.exists() and server.poll() is None:
                time.sleep(0.01)
            address = port.read_text().strip()
            rounds = [measure(address, number, given.jobs) for number in range(given.rounds)]
        finally:
            server.terminate()
            server.wait()
    for name in rounds[0]:
        values = [figures[name] for figures in rounds]
        print(f"{name:24} {median(values):9.1f}   ({min(values):.1f} to {max(values):.1f})")


if __name__ == "__main__":
    main()
