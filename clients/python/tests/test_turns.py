"""No message waits for ever, and urgent ones keep their share."""

from __future__ import annotations

import pytest
from operating import client_fixture, take  # noqa: F401
from pools import PATIENCE
from server import until

import ringway


@pytest.mark.parametrize("asked", [1, 4])
def test_a_limit_for_tenants_keeps_the_shares_of_priorities(
    client: ringway.Client, name: str, asked: int
) -> None:
    queue = client.declare(name, priorities="weighted", tenant_concurrency=1)
    for priority in [0, 7] * 20:
        queue.put(str(priority), tenant="shop", priority=priority)
    taken = []
    for _ in range(18):
        (message,) = queue.take(asked)
        assert queue.take(asked) == []
        taken.append(bytes(message.payload))
        message.ack()
    assert taken.count(b"7") == 16


def test_a_busy_consumer_takes_from_all_parts(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, spread=2, spread_order="per-key")
    waiting = {f"key {number}".encode() for number in range(10)}
    for key in waiting:
        queue.put(key, key=key)

    def has_all() -> bool:
        """The part of this connection never becomes empty."""
        queue.put(b"later")
        message = take(queue)
        waiting.discard(bytes(message.payload))
        message.ack()
        return not waiting

    until(has_all, PATIENCE, pause=0)
