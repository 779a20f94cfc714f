"""No message waits for ever, and urgent ones keep their share."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path

import pytest
from operating import client_fixture, take  # noqa: F401
from pools import PATIENCE
from server import serving, until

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


@pytest.mark.parametrize(("tenants", "asked"), [(8, 256), (30, 96), (100, 256), (400, 128)])
@pytest.mark.parametrize("shape", ["random", "in bulk", "skewed"])
def test_a_large_take_leaves_no_tenant_out(
    client: ringway.Client, name: str, tenants: int, asked: int, shape: str
) -> None:
    draw = random.Random(tenants)
    weights = [1 / (rank + 1) if shape == "skewed" else 1 for rank in range(tenants)]
    owners = draw.choices(range(tenants), weights, k=3_000)
    if shape == "in bulk":
        owners.sort()
    queue = client.declare(name)
    queue.put_many(
        [ringway.NewMessage(f"{it} {at}", tenant=f"t{it}") for at, it in enumerate(owners)]
    )
    waiting, last, missed = Counter(owners), dict.fromkeys(owners, -1), Counter[int]()
    while waiting:
        messages = queue.take(asked)
        assert len(messages) == min(asked, waiting.total())
        got = Counter[int]()
        for message in messages:
            owner, at = map(int, bytes(message.payload).split())
            assert at > last[owner]
            got[owner], last[owner] = got[owner] + 1, at
        queue.ack(messages)
        waiting -= got
        missed = Counter({it: missed[it] + 1 for it in waiting if not got[it]})
        assert max(missed.values(), default=0) <= (tenants - 1) // asked
        least = min((got[it] for it in waiting), default=asked)
        assert max(got.values()) <= max(least, asked // tenants) + 16


def test_a_flooding_tenant_gains_little_from_large_takes(client: ringway.Client, name: str) -> None:
    queue = client.declare(name)
    for tenant in range(50):
        messages = 2_000 if tenant == 0 else 200
        queue.put_many([ringway.NewMessage(str(tenant), tenant=f"t{tenant}")] * messages)
    got = Counter[bytes]()
    for _ in range(80):
        got.update(bytes(message.payload) for message in queue.take(100, acknowledged=True))
    assert got[b"0"] < 1.4 * min(got.values())


def test_tenants_with_keys_get_large_takes_from_the_disk(tmp_path: Path) -> None:
    draw, flags = random.Random(2), ("--data", str(tmp_path / "data"), "--memory", "96MiB")
    with serving(tmp_path, *flags, shards=1) as address, ringway.connect(address) as client:
        queue = client.declare("jobs", level="written")
        for _ in range(300):
            batch = []
            for tenant in draw.choices(range(100), k=200):
                key = f"{tenant} {draw.randrange(50)}" if draw.random() < 0.5 else None
                batch.append(ringway.NewMessage(b"x" * 2_000, tenant=f"t{tenant}", key=key))
            queue.put_many(batch)
        taken = 0
        for _ in range(400):
            messages = queue.take(500, wait=5)
            queue.ack(messages)
            taken += len(messages)
        assert taken > 400 * 4
