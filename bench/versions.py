#!/usr/bin/env python3
"""Compares two builds of the server: the CPU time for a message, and for a start.

With ``--earlier-client``, it also compares the time for a message in a loop of Python's client,
and the CPU time of server, pool, workers and caller for a call of a session.

Both run at the same time on one CPU, since the speed of a shared host changes within seconds.
"""

from __future__ import annotations

import argparse
import os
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


# The sessions whose calls are under way at once.
CALLS = {"session-calls": 1, "session-calls-many": 32}
CALLER = """
import asyncio, sys, ringway.aio
async def main(address, sessions, count):
    async with ringway.aio.connect(address) as client:
        queue = await client.declare("chats")
        async def chat(session):
            for _ in range(count // sessions):
                assert await (await queue.call(b"who?", session=session)).result() == b"who?"
        for _ in sys.stdin:
            await asyncio.gather(*(chat(f"user {n}") for n in range(sessions)))
            print(flush=True)
asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
"""
CALLS_OF_A_ROUND = 3200


def family_ns(pid: int) -> int:
    """Returns the CPU time of a process and of its descendants."""
    children = subprocess.run(["pgrep", f"--parent={pid}"], capture_output=True, check=False)
    return cpu_ns(pid) + sum(family_ns(int(it)) for it in children.stdout.split())


def call_costs(programs: list[str], name: str, clients: list[Path]) -> Iterator[list[float]]:
    """Yields the nanoseconds of CPU time that all processes of each version need for a call."""

    def rounds(program: str, client: Path) -> Iterator[float]:
        with tempfile.TemporaryDirectory() as folder, serving(program, 1) as (address, pid):
            Path(folder, "chats.py").write_text("def chat(job): return job.payload")
            variables = os.environ | {"PYTHONPATH": str(client.resolve())}
            on_cpu = ["taskset", "-c", str(min(os.sched_getaffinity(0)))]
            start = partial(subprocess.Popen, cwd=folder, env=variables, stdout=subprocess.PIPE)
            work = [program, "work", "chats", f"--address={address}", "-n2", "--python=chats:chat"]
            sizes = [str(CALLS[name]), str(CALLS_OF_A_ROUND)]
            calling = [sys.executable, "-c", CALLER, address, *sizes]
            with (
                start(on_cpu + work, stderr=subprocess.DEVNULL) as pool,
                start(on_cpu + calling, stdin=subprocess.PIPE, text=True) as caller,
                ExitStack() as stack,
            ):
                stack.callback(pool.terminate)
                assert caller.stdin is not None
                assert caller.stdout is not None
                while True:
                    before = sum(map(family_ns, [pid, pool.pid, caller.pid]))
                    print(file=caller.stdin, flush=True)
                    assert caller.stdout.readline()
                    after = sum(map(family_ns, [pid, pool.pid, caller.pid]))
                    yield (after - before) / CALLS_OF_A_ROUND

    versions = list(map(rounds, programs, clients))
    with ThreadPoolExecutor() as threads:
        list(threads.map(next, versions))  # This round starts the workers.
        while True:
            yield list(threads.map(next, versions))


def main() -> None:
    """Prints the medians of the rounds, and the median and the quartiles of their differences."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("earlier")
    parser.add_argument("--earlier-client", type=Path, help="its folder clients/python/src")
    parser.add_argument("--only", nargs="+", choices=[*LOADS, *STATES, *LOOPS, *CALLS])
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    programs = [options.program, options.earlier]
    clients = [Path(__file__).parent / "../clients/python/src", options.earlier_client]
    of_clients = LOOPS | CALLS
    if not options.earlier_client and of_clients.keys() & (options.only or ()):
        parser.error("loops and calls need --earlier-client")
    for name in options.only or [*LOADS, *STATES, *(of_clients if options.earlier_client else ())]:
        if name in LOOPS:
            measured, unit = loop_costs(programs, name, clients), "ns"
        elif name in CALLS:
            measured, unit = call_costs(programs, name, clients), "ns"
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
