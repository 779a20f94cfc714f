#!/usr/bin/env python3
"""Compares two builds of the server: the CPU time for a message, and for a start.

Both run at the same time on one CPU, since the speed of a shared host changes within seconds.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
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


def main() -> None:
    """Prints the medians of the rounds, and the median and the quartiles of their differences."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("earlier")
    parser.add_argument("--only", nargs="+", choices=[*LOADS, *STATES], default=[*LOADS, *STATES])
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    for name in options.only:
        measure, unit = (load_costs, "ns") if name in LOADS else (start_costs, "ms")
        rounds = list(islice(measure([options.program, options.earlier], name), options.rounds))
        now, earlier = (statistics.median(costs) for costs in zip(*rounds, strict=True))
        low, median, high = statistics.quantiles(100 * (new / old - 1) for new, old in rounds)
        costs = f"{now:7.1f} {unit}, earlier {earlier:7.1f}"
        print(f"{name:15} {costs}: {median:+.0f} % ({low:+.0f} to {high:+.0f})", flush=True)


if __name__ == "__main__":
    main()
