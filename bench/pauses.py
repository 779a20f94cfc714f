#!/usr/bin/env python3
"""Measures how long a queue of a healthy host pauses while another host of its cluster fails.

Three hosts run on this machine, which should be idle otherwise. One client puts into a queue of
the first host, and another one keeps all Raft groups busy. It needs the package ``ringway``.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from statistics import median
from typing import Any

import ringway
from ringway.core.routing import partition_of_name

HEALTHY, OTHER, VICTIM, NEW = (f"127.99.0.{number}" for number in range(1, 5))
# A longer time between two replies counts as paused.
GAP_SECONDS = 0.05


class Cluster:
    """Hosts with one shard each, by their addresses."""

    def __init__(self, program: str, folder: str, groups: int) -> None:
        """Starts no host yet."""
        self.program, self.folder, self.groups = program, folder, groups
        self.hosts: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, host: str) -> None:
        """Starts a host, which continues with its directory."""
        flags = f"--listen={host} --cluster-listen={host} --shards=1 --spin=0s".split()
        command = [self.program, "serve", f"--data={self.folder}/{host}", *flags]
        with Path(self.folder, f"{host}.log").open("a") as log:
            self.hosts[host] = subprocess.Popen(command, stderr=log)

    def end(self, host: str, how: int = signal.SIGKILL) -> None:
        """Ends a host, if it runs."""
        self.hosts[host].send_signal(how)
        self.hosts[host].wait()

    def run(self, words: str, host: str = HEALTHY) -> str:
        """Runs a command, and returns its output."""
        command = [self.program, *words.split(), f"--address={host}"]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    def join(self, host: str) -> None:
        """Adds a host, and waits until it has its share."""
        self.start(host)
        self.run(f"cluster join {HEALTHY}", host)

    def members(self) -> list[dict[str, Any]]:
        """Returns the members, beginning with the healthy one."""
        return list(json.loads(self.run("cluster ls --json"))["members"])

    def arrange(self, leader: str) -> None:
        """Lets this host lead the cluster, and all hosts lead groups if it has any."""
        self.run(f"cluster lead {leader}")
        if self.groups:
            self.run("cluster balance")
        self.await_quiet()

    def revive(self) -> None:
        """Starts the victim again, and waits until it has caught up."""
        self.end(VICTIM)
        self.start(VICTIM)
        time.sleep(2)
        self.await_quiet()

    def cpu_seconds(self, *hosts: str) -> float:
        """Returns the CPU time of these processes, with that of threads which have ended."""
        return sum(time.clock_gettime(~self.hosts[host].pid << 3 | 2) for host in hosts)

    def await_quiet(self) -> None:
        """Waits until no host restores queues or writes a checkpoint."""
        before = -1.0
        while (now := self.cpu_seconds(HEALTHY, OTHER, VICTIM)) - before > 0.3:
            before = now
            time.sleep(1)

    def own_queue(self, client: ringway.Client) -> ringway.Queue:
        """Returns a queue that the healthy host leads, or any if it leads none."""
        led = self.members()[0]["partitions"] or range(256)
        names = (f"own{number}" for number in count())
        name = next(name for name in names if partition_of_name(name, 256) in led)
        return client.declare(name, dedup=60)


@contextmanager
def cluster_of(program: str, groups: int) -> Iterator[Cluster]:
    """Yields three hosts with so many groups; 0 for a cluster that is not split."""
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(program, folder, groups)
        try:
            cluster.start(HEALTHY)
            cluster.run("cluster init")
            cluster.join(OTHER)
            cluster.join(VICTIM)
            if groups:
                cluster.run(f"cluster split {groups}")
            yield cluster
        finally:
            for host in cluster.hosts:
                cluster.end(host)


def gaps_during(cluster: Cluster, event: Callable[[], object]) -> list[float]:
    """Returns the seconds between the replies for the healthy host's queue."""
    done, replies = threading.Event(), list[float]()

    def put(queues: list[ringway.Queue], pause: float, times: list[float]) -> None:
        while not done.wait(pause):
            with suppress(ringway.RingwayError):
                random.choice(queues).put("x")
                times.append(time.monotonic())
        times.append(time.monotonic())

    with ringway.connect(HEALTHY) as client, ringway.connect(HEALTHY) as other:
        queues = [other.declare(f"other{number}", dedup=60) for number in range(48)]
        loads = [([cluster.own_queue(client)], 0.005, replies), (queues, 0.02, [])]
        threads = [threading.Thread(target=put, args=load, daemon=True) for load in loads]
        for thread in threads:
            thread.start()
        time.sleep(1)
        event()
        time.sleep(2.5)
        done.set()
        for thread in threads:
            thread.join()
    return [after - before for before, after in pairwise(replies)]


def paused_in(gaps: list[float]) -> float:
    """Returns the sum of the long gaps."""
    return sum(gap for gap in gaps if gap > GAP_SECONDS)


def events(cluster: Cluster, rounds: int) -> None:
    """Prints the paused time of each event. Every second round, the victim leads group 0."""
    pauses: dict[str, list[float]] = {}

    def measure(name: str, event: Callable[[], object]) -> None:
        pauses.setdefault(name, []).append(paused_in(gaps_during(cluster, event)))

    faults = {"stops": signal.SIGTERM, "is killed": signal.SIGKILL, "falls silent": signal.SIGSTOP}
    for number in range(rounds):
        for name, how in faults.items():
            cluster.arrange(VICTIM if number % 2 else OTHER)
            measure(name, partial(cluster.hosts[VICTIM].send_signal, how))
            cluster.revive()
        measure("returns", partial(cluster.run, "cluster balance"))
    measure("joins", partial(cluster.join, NEW))
    for name, seconds in pauses.items():
        print(f"another host {name}: median {median(seconds):.2f} s, longest {max(seconds):.2f} s")


def sickness(cluster: Cluster, name: str, seconds: float) -> None:
    """Prints the paused share of the time, while a host is away for 0.8 s in every 3.8 s."""

    def repeat() -> None:
        for _ in range(round(seconds / 3.8)):
            victim = cluster.hosts[VICTIM]
            victim.send_signal(signal.SIGSTOP if name == "stalls" else signal.SIGKILL)
            time.sleep(0.8)
            if victim.poll() is None:
                victim.send_signal(signal.SIGCONT)
            else:
                cluster.start(VICTIM)
            time.sleep(3)

    gaps = gaps_during(cluster, repeat)
    paused, whole = paused_in(gaps), sum(gaps)
    print(f"another host {name}: paused {paused:.2f} of {whole:.0f} s, {paused / whole:.2%}")


def backlog(cluster: Cluster, messages: int, rounds: int) -> None:
    """Prints the CPU time of the other hosts from the death of the leader to the next reply."""

    def failover() -> float:
        cluster.arrange(VICTIM)
        with ringway.connect(HEALTHY) as client:
            queue, before = cluster.own_queue(client), cluster.cpu_seconds(HEALTHY, OTHER)
            cluster.end(VICTIM)
            # The old layout can still answer until the next one begins.
            while sum(len(it["partitions"]) for it in cluster.members()[:2]) < 256:
                time.sleep(0.05)
            queue.put("x")
            used = cluster.cpu_seconds(HEALTHY, OTHER) - before
        cluster.revive()
        return used

    def stored() -> int:
        rows = cluster.run("queue ls").splitlines()
        return sum(int(row.split()[1]) for row in rows if row.startswith("keyed"))

    empty = median(failover() for _ in range(rounds))
    cluster.arrange(VICTIM)
    load = "--op put --keys 50000 --batch 1000 --size 16 --queues 12 --connections 12 --pipeline 1"
    while (total := stored()) < messages:
        cluster.run(f"load {load} --queue-prefix keyed{total}/ --rate 250k --duration 4s --keep")
    full = median(failover() for _ in range(rounds))
    print(f"CPU time of a failover: {empty:.3f} s, and {full:.3f} s with {total} keyed messages")


def costs(programs: list[str], groups: int, rounds: int) -> None:
    """Prints the idle CPU time and the throughput of some programs, which take turns."""
    load = "load --batch 256 --queues 48 --connections 12 --pipeline 8 --duration 4s --json"
    rows: dict[str, list[tuple[float, float]]] = {}
    for program in programs * rounds:
        with cluster_of(program, groups) as cluster:
            cluster.arrange(HEALTHY)
            time.sleep(5)
            before = cluster.cpu_seconds(*cluster.hosts)
            time.sleep(10)
            idle = (cluster.cpu_seconds(*cluster.hosts) - before) / 10
            rate = json.loads(cluster.run(load))["messages_per_second"]
            rows.setdefault(program, []).append((idle, rate))
    for program, row in rows.items():
        idle, rate = map(median, zip(*row, strict=True))
        print(f"{program}: three idle hosts use {idle:.2%} of a core; {rate:,.0f} messages/s")


def main() -> None:
    """Gives each measurement a new cluster."""
    names = ["events", "stalls", "crashes", "backlog"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--groups", type=int, default=12, help="0 for no split")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=600, help="of stalls and of crashes")
    parser.add_argument("--messages", type=int, default=5_000_000, help="of the backlog")
    parser.add_argument("--against", metavar="PROGRAM", help="compare only the costs with it")
    flags = parser.parse_args()
    if flags.against:
        return costs([flags.program, flags.against], flags.groups, flags.rounds)
    for name in flags.only:
        with cluster_of(flags.program, flags.groups) as cluster:
            if name == "events":
                events(cluster, flags.rounds)
            elif name == "backlog":
                backlog(cluster, flags.messages, flags.rounds)
            else:
                sickness(cluster, name, flags.seconds)


if __name__ == "__main__":
    main()
