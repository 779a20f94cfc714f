#!/usr/bin/env python3
"""Measures what an open web page costs a server with many queues, and how soon it shows a failure.

The server has one CPU. A load on another one measures round trips, in turn with and without the
requests that the page makes.
"""

from __future__ import annotations

import argparse
import json
import os
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from http.client import HTTPConnection

import ageing
from fast_paths import cpu_ns, serving

# As in the page's script, with 100,000 queues.
REFRESH_SECONDS, CHART_SECONDS, CHARTS_PER_REFRESH = 5, 60, 8
DEAD_LETTER = struct.pack("<4I", 1, 0xFFFF_FFFF, 0, 1)


def get(link: HTTPConnection, path: str) -> bytes:
    """Returns the body of a response."""
    link.request("GET", path)
    return link.getresponse().read()


@contextmanager
def open_page(address: str) -> Iterator[list[int]]:
    """Makes the requests of a page, and yields the bytes of each refresh."""
    closed, sizes, link = threading.Event(), list[int](), HTTPConnection(address)

    def refresh() -> None:
        # A browser is on another machine, so this thread must not take the CPU from the load.
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        due: dict[str, float] = {}
        while not closed.wait(REFRESH_SECONDS if sizes else REFRESH_SECONDS / 2):
            body, now = get(link, "/v1/overview"), time.monotonic()
            names = [it["name"] for it in json.loads(body)["queues"]]
            charts = [name for name in names if due.get(name, 0) <= now][:CHARTS_PER_REFRESH]
            due.update(dict.fromkeys(charts, now + CHART_SECONDS))
            sizes.append(len(body) + sum(len(get(link, f"/v1/history/{it}")) for it in charts))

    thread = threading.Thread(target=refresh, daemon=True)
    thread.start()
    yield sizes
    closed.set()
    thread.join()


def failure(server: ageing.Server, address: str, run: Callable[[str], bytes]) -> None:
    """Prints the time from a dead letter until each interface, asked in turn, has it first."""
    [queue], link = server.declare(["payments"]), HTTPConnection(address)
    _, taken = server.ask([ageing.put(queue), ageing.take(queue)])
    server.ask([(ageing.NACK, queue + taken[:8] + DEAD_LETTER)])
    began = time.monotonic()
    readers: dict[str, Callable[[], str]] = {
        "the page": lambda: json.loads(get(link, "/v1/overview"))["queues"][0]["name"],
        "the metrics": lambda: get(link, "/metrics").decode().split('_ready{queue="')[1][:8],
        "top": lambda: run("top --once").decode().split("Queues")[1].splitlines()[2].split()[0],
    }
    for name, first in readers.items():
        while first() != "payments":
            if time.monotonic() > began + 60:
                raise SystemExit(f"{name} begins with {first()}")
        print(f"a failing queue is first in {name} after {time.monotonic() - began:.2f} s")


def main() -> None:
    """Prints the delay, the costs, and the latency of other clients."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--queues", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=15)
    flags = parser.parse_args()
    with serving(flags.program, 1) as (address, pid):

        def run(words: str) -> bytes:
            command = [flags.program, *words.split(), f"--address={address}"]
            return subprocess.run(command, capture_output=True, check=True).stdout

        def share(seconds: int) -> float:
            before = cpu_ns(pid)
            time.sleep(seconds)
            return (cpu_ns(pid) - before) / 1e9 / seconds

        def p99(is_open: bool) -> float:
            # A round has one refresh.
            load = "load --batch 1 --rate 5k --connections 4 --warmup 0s --wait block"
            load += f" --duration {REFRESH_SECONDS}s"
            with open_page(address) if is_open else nullcontext():
                return float(json.loads(run(f"{load} --json"))["latency_ns"]["p99"]) / 1000

        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        server = ageing.Server(pid, int(address.rsplit(":")[-1]))
        queues = server.declare(f"customer-{number}" for number in range(flags.queues))
        server.ask(map(ageing.put, queues))
        server.consume(queues)
        failure(server, address, run)
        rounds = [(p99(False), p99(True)) for _ in range(flags.rounds)]
        # One stall of a shared host can decide the p99 of a round.
        for name, rank in ("median", len(rounds) // 2), ("best", 0):
            alone, beside = (sorted(it)[rank] for it in zip(*rounds, strict=True))
            print(f"{name} p99: {alone:.0f} us, {beside:.0f} with a page: {beside / alone:.2f} x")
        idle = share(20)
        with open_page(address) as sizes:
            print(f"CPU time: {idle:.2%} of a core, and {share(20):.2%} with an open page")
        print(f"a refresh has up to {max(sizes):,} bytes")


if __name__ == "__main__":
    main()
