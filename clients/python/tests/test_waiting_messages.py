"""Messages that wait in the client keep their leases, and return if they are not used."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import pytest
from server import Proxy, until

import ringway

Source = Callable[[ringway.Queue], Iterator[ringway.Message]]
SLOW = 0.3
"""Seconds for a job. One job is much shorter than the lease, and ten are much longer."""


def pushed(queue: ringway.Queue) -> Iterator[ringway.Message]:
    yield from queue.subscribe()


def pushed_together(queue: ringway.Queue) -> Iterator[ringway.Message]:
    with queue.subscribe() as subscription:
        while messages := subscription.next(5):
            yield from messages


def fetched_ahead(queue: ringway.Queue) -> Iterator[ringway.Message]:
    yield from queue.consume(prefetch=10)


@pytest.mark.parametrize("source", [pushed, pushed_together, fetched_ahead])
def test_a_slow_worker_does_each_job_once(address: str, name: str, source: Source) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=1)
        queue.put_many(map(str, range(10)))
        done = []
        for message in source(queue):
            time.sleep(SLOW)
            message.ack()
            done.append(int(message.payload))
            if len(done) == 10:
                break
        assert done == list(range(10))
        stat = queue.stat()
        assert (stat["acks"], stat["expired_leases"]) == (10, 0)


def test_a_program_that_does_not_look_loses_nothing(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=1)
        queue.put_many([b"x"] * 5)
        with queue.subscribe() as messages:
            time.sleep(2.5)
            for _ in range(5):
                next(messages).ack()
        stat = queue.stat()
        assert (stat["acks"], stat["expired_leases"]) == (5, 0)


def test_the_default_leaves_messages_to_others(address: str, name: str) -> None:
    with ringway.connect(address) as client, ringway.connect(address) as other:
        queue = client.declare(name)
        queue.put_many([b"x"] * 100)
        with queue.subscribe() as messages:
            next(messages)
            assert queue.stat()["leased"] <= 10
            assert len(other.open(name).take(100)) >= 90


def test_a_subscription_that_was_dropped(address: str, name: str) -> None:
    """Unread messages return, and the message in work can still be settled."""
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many([b"x"] * 20)
        message = next(iter(queue.subscribe()))
        deadline = time.monotonic() + 10
        until(lambda: queue.stat()["leased"] <= 1, 10)
        message.ack()
        assert queue.stat()["acks"] == 1
        until(lambda: not queue.stat()["subscriptions"], deadline - time.monotonic())


def test_what_a_broken_connection_took_back_is_not_handed_out(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue = client.declare(name)
        queue.put_many([b"1", b"2", b"3"])
        with queue.subscribe() as messages:
            next(messages).ack()
            proxy.break_connections()
            client.ping()
            again = [next(messages), next(messages)]
            assert [(message.payload, message.deliveries) for message in again] == [
                (b"2", 2),
                (b"3", 2),
            ]
            assert queue.ack(again).settled == 2
