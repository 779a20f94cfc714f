#!/usr/bin/env python3
"""Measures the CPU time that each fast path saves the server, under a load that uses the path.

`make fast-paths` builds a program in which they can be switched off, and runs this with it.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

CLIENT = Path(__file__).parent.parent / "clients/python/src"
# `ringway load` cannot make this load: one customer imports much, and another one sends a message.
IMPORT = "single takes behind the backlog of one key"
IMPORTER = """
import ringway
queue = ringway.connect().declare("keys")
for _ in range(200):
    queue.put_many([ringway.NewMessage(b"x" * 100, key="import")] * 1_000)
queue.put(b"x", key="other")
assert queue.take(wait=30) and queue.take(wait=30)
print(queue.stat()["messages"])
queue.delete()
"""
# The flags of `ringway load` for each path.
LOADS = {
    "PutSeries": "--batch 1",
    "TakeSeries": "--batch 1",
    "AckSeries": "--batch 1",
    "ForwardSeries": "--batch 1 --route other",
    "UsualRequests": "--batch 2 --route other",
    "UsualReplies": "--batch 2 --route other",
    "PlainPut": "--batch 16",
    "OnlyRun": "--batch 2",
    "AckPiece": "--batch 2 --size 16 --pipeline 512",
    "AckWhole": "--batch 64 --tenants 100 --uniform tenants",
    "HeldKeys": "--batch 64 --keys 1000 --uniform keys",
    "BusyKeys": IMPORT,
    "TenantsTogether": "--batch 256 --tenants 10 --uniform tenants",
}


@contextmanager
def serving(program: str, shards: int, *more: str, without: str = "") -> Iterator[tuple[str, int]]:
    """Runs a server on one CPU, and yields its address and process id."""
    with tempfile.TemporaryDirectory() as folder:
        port, cpu = Path(folder, "port"), min(os.sched_getaffinity(0))
        flags = ["--listen=127.0.0.1:0", f"--shards={shards}", "--spin=0s", *more]
        command = ["taskset", "-c", str(cpu), program, "serve", f"--port-file={port}", *flags]
        variables = os.environ | {"WITHOUT_FAST_PATHS": without, "RINGWAY_IN_MEMORY": "true"}
        with subprocess.Popen(command, env=variables, stderr=subprocess.DEVNULL) as server:
            try:
                while not port.exists() and server.poll() is None:
                    time.sleep(0.002)
                yield port.read_text().strip(), server.pid
            finally:
                server.kill()


def cpu_ns(pid: int) -> int:
    """Returns the CPU time of all threads of a process."""
    files = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(file.read_text().split()[0]) for file in files)


def cost_ns(program: str, load: str, server: tuple[str, int]) -> float:
    """Returns the CPU time of the server for a message."""
    address, pid = server

    def run(*words: str) -> bytes:
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), *words]
        variables = os.environ | {"RINGWAY_ADDRESS": address, "PYTHONPATH": str(CLIENT)}
        done = subprocess.run(command, env=variables, capture_output=True)
        if done.returncode:
            raise SystemExit(done.stderr.decode())
        return done.stdout

    before = cpu_ns(pid)
    if load == IMPORT:
        messages = int(run(sys.executable, "-c", IMPORTER))
    else:
        flags = f"--connections=4 --warmup=0s --duration=1s --wait=block --json {load}"
        messages = json.loads(run(program, "load", *flags.split()))["messages"]
    return (cpu_ns(pid) - before) / messages


def main() -> None:
    """Prints a row for each path: the median of the rounds, and their quartiles."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--load", help="other flags for `ringway load`")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    for path in arguments.only:
        program, load = arguments.program, arguments.load or LOADS[path]
        shards = 2 if "--route" in load else 1
        with serving(program, shards) as fast, serving(program, shards, without=path) as general:
            # Both run at the same time, since the speed of a shared host changes within seconds.
            measure, gains = partial(cost_ns, program, load), []
            for _ in range(arguments.rounds):
                with ThreadPoolExecutor() as threads:
                    with_path, without = threads.map(measure, [fast, general])
                gains.append(100 * (without / with_path - 1))
        low, median, high = statistics.quantiles(gains)
        print(f"| `{path}` | `{load}` | {median:.0f} % ({low:.0f} to {high:.0f}) |", flush=True)


if __name__ == "__main__":
    main()
