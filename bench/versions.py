#!/usr/bin/env python3
"""Compares two builds of the server: the CPU time for a message, and for a start.

With ``--earlier-client``, it also compares the time for a message in a loop of Python's client.

Both run at the same time on one CPU, since the speed of a shared host changes within seconds.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path

import ageing
from fast_paths import cost_ns, cpu_ns, serving

PATIENCE_SECONDS = 120
# Whether the queues are stored, and the flags of `ringway load`.
LOADS = {
    "single": (False, "--batch 1"),
    "batches": (False, "--batch 256"),
    "stored-single": (True, "--batch 1"),
    "stored-batches": (True, "--batch 256 --pipeline 8"),
}


def fill(queues: int, messages: int, server: ageing.Server) -> None:
    """Leaves so many messages in each of so many queues."""
    declared = server.declare(f"queue-{n}" for n in range(queues))
    server.ask([ageing.put(queue) for queue in declared] * messages)


# What a start has to restore.
STATES: dict[str, Callable[[ageing.Server], None]] = {
    "start-empty": partial(fill, 1, 1),
    "start-backlog": partial(fill, 1, 1_000_000),
    "start-queues": partial(fill, 20_000, 10),
    "start-retries": partial(ageing.fail_messages, numbers=range(200_000)),
    "start-history": partial(ageing.finish_instances, numbers=range(30_000)),
}


def load_costs(programs: list[str], name: str) -> Iterator[list[float]]:
    """Yields the nanoseconds of CPU time that each program needs for a message."""
    is_stored, load = LOADS[name]
    while True:
        with ExitStack() as stack, ThreadPoolExecutor() as threads:
            servers = []
            for program in programs:
                data = f"--data={stack.enter_context(tempfile.TemporaryDirectory())}"
                servers.append(stack.enter_context(serving(program, 1, *[data] * is_stored)))
            costs = list(threads.map(partial(cost_ns, programs[0], load), servers))
        yield costs


def start_costs(programs: list[str], name: str) -> Iterator[list[float]]:
    """Yields the milliseconds of CPU time until each program serves after a crash."""

    def start(program: str, data: Path) -> float:
        with tempfile.TemporaryDirectory() as copy:
            shutil.copytree(data, copy, dirs_exist_ok=True)
            together.wait(PATIENCE_SECONDS)
            with serving(program, 1, f"--data={copy}") as (_, pid):
                return cpu_ns(pid) / 1e6

    together = threading.Barrier(len(programs))
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as threads:
        folders = [Path(folder, str(number)) for number in range(len(programs))]
        for program, data in zip(programs, folders, strict=True):
            with serving(program, 1, f"--data={data}") as (address, pid):
                STATES[name](ageing.Server(pid, int(address.rsplit(":")[-1])))
        while True:
            yield list(threads.map(start, programs, folders))


# The messages that a loop of consume() fetches at once.
LOOPS = {"loop": 1, "loop-prefetch": 20}
LOOP = """
import sys, time, ringway
with ringway.connect(sys.argv[1]) as client:
    queue, count, began = client.declare("jobs"), 4000, None
    queue.put_many([b"job"] * count)
    for message in queue.consume(prefetch=int(sys.argv[2]), idle=0):
        began = began or time.perf_counter_ns()
        if hasattr(ringway, "Unsettled"):
            with message:
                message.payload
        else:  # The loop of 0.2.0 acknowledges by itself.
            message.payload
    assert queue.stat()["acks"] == count
    print((time.perf_counter_ns() - began) / count)
"""


def loop_costs(programs: list[str], name: str, clients: list[Path]) -> Iterator[list[float]]:
    """Yields the nanoseconds that each client takes for a stored message, one after the other."""

    def loop(program: str, client: Path) -> float:
        with tempfile.TemporaryDirectory() as data, serving(program, 1, f"--data={data}") as server:
            command = [sys.executable, "-c", LOOP, server[0], str(LOOPS[name])]
            return float(subprocess.check_output(command, env={"PYTHONPATH": str(client)}))

    while True:
        yield list(map(loop, programs, clients))


def main() -> None:
    """Prints the medians of the rounds, and the median and the quartiles of their differences."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("earlier")
    parser.add_argument("--earlier-client", type=Path, help="its folder clients/python/src")
    parser.add_argument("--only", nargs="+", choices=[*LOADS, *STATES, *LOOPS])
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    programs = [options.program, options.earlier]
    clients = [Path(__file__).parent / "../clients/python/src", options.earlier_client]
    if not options.earlier_client and LOOPS.keys() & (options.only or ()):
        parser.error("a loop needs --earlier-client")
    for name in options.only or [*LOADS, *STATES, *(LOOPS if options.earlier_client else ())]:
        if name in LOOPS:
            measured, unit = loop_costs(programs, name, clients), "ns"
        elif name in LOADS:
            measured, unit = load_costs(programs, name), "ns"
        else:
            measured, unit = start_costs(programs, name), "ms"
        rounds = list(islice(measured, options.rounds))
        now, earlier = (statistics.median(costs) for costs in zip(*rounds, strict=True))
        low, median, high = statistics.quantiles(100 * (new / old - 1) for new, old in rounds)
        costs = f"{now:7.1f} {unit}, earlier {earlier:7.1f}"
        print(f"{name:15} {costs}: {median:+.0f} % ({low:+.0f} to {high:+.0f})", flush=True)


if __name__ == "__main__":
    main()
