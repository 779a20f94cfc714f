"""A client uses all parts of a spread queue."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest
from pools import PATIENCE
from server import serving, until

import ringway

SHARDS = 12


@pytest.fixture(scope="module")
def twelve(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    flags = "--shard-ports", "0", "--spin", "0s"
    with serving(tmp_path_factory.mktemp("twelve"), *flags, shards=SHARDS) as address:
        yield address


def part_of(placed: ringway.Placed) -> int:
    return placed.runs[0].first_sequence >> 52 & 255


@pytest.mark.parametrize(("batch", "puts"), [(1, 64 * SHARDS), (256, SHARDS)])
def test_puts_reach_all_parts_without_a_handoff(
    twelve: str, name: str, batch: int, puts: int
) -> None:
    with ringway.connect(twelve) as client:
        queue = client.declare(name, spread=SHARDS)
        queue.put_many([b"job"] * 64)
        before = sum(shard["handoffs_out"] for shard in client.stat())
        parts = Counter(part_of(queue.put_many([b"job"] * batch)) for _ in range(puts))
        assert list(parts.values()) == [puts // SHARDS] * SHARDS
        assert sum(shard["handoffs_out"] for shard in client.stat()) - before <= SHARDS


def test_takes_follow_the_messages(twelve: str, name: str) -> None:
    with ringway.connect(twelve) as client:
        queue = client.declare(name, spread=SHARDS)
        for _ in range(SHARDS):
            queue.put_many([b"job"] * 100)
        before = client.stat()
        for _ in range(100 * SHARDS):
            assert len(queue.take(1, acknowledged=True)) == 1
        after = client.stat()
        asked = [now["requests"] - then["requests"] for then, now in zip(before, after, strict=True)]
        assert max(asked) < sum(asked) / 4


def test_a_running_client_notices_that_its_queue_was_spread(twelve: str, name: str) -> None:
    with ringway.connect(twelve) as client, ringway.connect(twelve) as operator:
        queue = client.declare(name)
        queue.put(b"job")
        operator.open(name).alter(spread=SHARDS)
        until(lambda: part_of(queue.put(b"job")) > 0, PATIENCE, pause=0)


def test_a_subscription_gets_its_whole_credit_from_one_part(twelve: str, name: str) -> None:
    with ringway.connect(twelve) as client:
        queue = client.declare(name, spread=SHARDS)
        queue.put_many([b"job"] * 50)
        with queue.subscribe(24):
            until(lambda: queue.stat()["leased"] >= 24, PATIENCE)
            assert queue.stat()["leased"] == 24
