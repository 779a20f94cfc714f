"""Priorities share their keys beyond memory, after a burst, and through restarts and failovers."""

from __future__ import annotations

import signal
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from pools import PATIENCE
from server import Server, address_of, start_cluster

import ringway

# A burst of 40,000 is more than 16 times this backlog, which lets the tables shrink.
KEYS = 5
EACH = 220


class Backlog:
    """Each key has messages in the priorities 0 and 7, and the urgent ones are put last."""

    def __init__(self, queue: ringway.Queue, size: int) -> None:
        self.next = Counter[tuple[int, int]]()
        for priority in (0, 7):
            for number in range(EACH):
                batch = []
                for key in range(KEYS):
                    payload = f"{key} {priority} {number}".ljust(size)
                    name, tenant = str(key), f"t{key % 3}"
                    batch.append(
                        ringway.NewMessage(payload, priority=priority, key=name, tenant=tenant)
                    )
                queue.put_many(batch)

    def take(self, queue: ringway.Queue) -> list[ringway.Message]:
        """Takes messages, and checks their order."""
        messages = queue.take(1_000, wait=PATIENCE)
        words = [[int(it) for it in bytes(message.payload).split()] for message in messages]
        assert 0 < len({key for key, _, _ in words}) == len(words)
        for key, priority, number in words:
            assert number == self.next[key, priority]
            self.next[key, priority] += 1
        return messages

    def consume(self, queue: ringway.Queue) -> list[int]:
        """Returns the priorities of one take."""
        queue.ack(messages := self.take(queue))
        return [int(bytes(message.payload).split()[1]) for message in messages]

    def check_shares(self, queue: ringway.Queue) -> None:
        got = Counter[int]()
        while got.total() < 45 * KEYS:
            got.update(self.consume(queue))
        assert 5 * got[0] < got[7] < 12 * got[0]

    def pass_burst(self, queue: ringway.Queue) -> None:
        """Puts and consumes so many keys, tenants and ids that their tables shrink afterwards."""
        held: list[ringway.Message] = []
        while len(held) < KEYS:
            held += self.take(queue)
        for first in range(KEYS, KEYS + 40_000, 1_000):
            names = map(str, range(first, first + 1_000))
            queue.put_many(
                ringway.NewMessage(f"{it} 5 0", priority=5, key=it, tenant=it, id=it)
                for it in names
            )
        left = 40_000
        while left:
            priorities = self.consume(queue)
            assert set(priorities) == {5}
            left -= len(priorities)
        assert queue.take() == []
        queue.ack(held)

    def drain(self, queue: ringway.Queue) -> None:
        while any(self.next[key, priority] < EACH for key in range(KEYS) for priority in (0, 7)):
            self.consume(queue)
        assert queue.stat()["messages"] == 0


@pytest.mark.parametrize(("shards", "memory", "size"), [(1, "96MiB", 60_000), (12, "1GiB", 100)])
def test_shares_and_order_outlast_a_burst_a_stop_and_a_crash(
    tmp_path: Path, shards: int, memory: str, size: int
) -> None:
    flags = "--data", str(tmp_path / "data"), "--memory", memory
    for start in range(3):
        with Server(tmp_path, *flags, shards=shards) as server:
            with ringway.connect(server.address) as client:
                queue = client.declare("jobs", priorities="weighted", lease=3600)
                if start == 0:
                    backlog = Backlog(queue, size)
                    backlog.check_shares(queue)
                    backlog.pass_burst(queue)
                backlog.check_shares(queue)
                if start == 2:
                    backlog.drain(queue)
            if start == 0:
                server.stop(signal.SIGTERM)


def test_shares_and_order_outlast_a_burst_and_a_failover(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        client = stack.enter_context(ringway.connect(address_of(hosts)))
        queue = client.declare("jobs", priorities="weighted", lease=3600, dedup=600)
        backlog = Backlog(queue, 100)
        backlog.pass_burst(queue)
        backlog.check_shares(queue)
        hosts[0].stop()
        backlog.check_shares(queue)
        backlog.drain(queue)
