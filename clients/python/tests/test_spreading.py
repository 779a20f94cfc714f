"""A client uses all parts of a spread queue."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Literal

import pytest
from operating import take
from pools import PATIENCE
from server import serving, until

import ringway
import ringway.aio

SHARDS = 12
pytestmark = pytest.mark.usefixtures("direct")


@pytest.fixture(scope="module")
def twelve(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    flags = "--spin", "0s"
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
        asked = [
            now["requests"] - then["requests"] for then, now in zip(before, after, strict=True)
        ]
        assert max(asked) < sum(asked) / 4


@pytest.mark.parametrize("when_full", ["reject", "drop-oldest"])
def test_small_parts_fill_evenly(
    twelve: str, name: str, when_full: Literal["reject", "drop-oldest"]
) -> None:
    with ringway.connect(twelve) as client:
        queue = client.declare(name, spread=SHARDS, messages_max=10, when_full=when_full)
        for _ in range(10 * SHARDS):
            queue.put(b"job")
        assert queue.stat()["ready"] == 10 * SHARDS


def test_takes_stay_with_urgent_messages(twelve: str, name: str) -> None:
    with ringway.connect(twelve) as client:
        queue = client.declare(name, spread=4)
        for _ in range(40):
            queue.put_many([b"l"] * 100)
        queue.put_many([ringway.NewMessage(b"U", priority=7)] * 300)
        taken = b""
        while taken.count(b"U") < 300:
            taken += queue.take(1, acknowledged=True)[0].payload
        assert taken.lstrip(b"l").count(b"l") <= 150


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


def test_waiting_consumers_continue_when_their_queue_is_spread(twelve: str, name: str) -> None:
    with ringway.connect(twelve) as client, ThreadPoolExecutor() as threads:
        queue = client.declare(name)

        def consume() -> bytes:
            for message in queue.consume(idle=PATIENCE):
                message.ack()
                return bytes(message.payload)
            return b""

        looped, taken = threads.submit(consume), threads.submit(queue.take, wait=20)
        until(lambda: queue.stat()["waiting_takes"] == 2, PATIENCE)
        queue.alter(spread=4)
        queue.put_many([b"job"] * 2)
        assert (looped.result(), len(taken.result())) == (b"job", 1)


def test_puts_with_keys_use_all_shards_and_keep_their_order(twelve: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(twelve) as client:
            queue = await client.declare(name, spread=SHARDS, spread_order="per-key")
            await queue.put(b"first")
            before = await client.stat()
            for _ in range(SHARDS):
                puts = [asyncio.ensure_future(queue.put(b"job", key="k")) for _ in range(200)]
                sequences = [it.runs[0].first_sequence for it in await asyncio.gather(*puts)]
                assert sequences == sorted(sequences)
            both = zip(before, await client.stat(), strict=True)
            assert sum(now["bytes_in"] - then["bytes_in"] > 4_000 for then, now in both) >= 11

    asyncio.run(run())


@pytest.mark.parametrize("credit", [1, 24])
def test_the_first_messages_of_the_parts_reach_several_consumers(
    twelve: str, name: str, credit: int
) -> None:
    with ringway.connect(twelve) as client, ExitStack() as stack:
        queue = client.declare(name, spread=SHARDS, spread_order="per-key")
        consumers = [stack.enter_context(queue.subscribe(credit)) for _ in range(4)]
        got, parts = Counter[int](), set[int]()

        def is_received() -> bool:
            for number, consumer in enumerate(consumers):
                for message in consumer.next(0):
                    if message.sequence >> 52 not in parts:
                        got[number] += 1
                    parts.add(message.sequence >> 52)
                    message.ack()
                    return True
            return False

        for key in range(100):
            queue.put(b"job", key=str(key))
            until(is_received, PATIENCE, pause=0)
        assert len(got) > 1


def test_parts_on_one_shard_make_their_dead_letters_known(tmp_path: Path) -> None:
    data = f"--data={tmp_path / 'data'}"
    with serving(tmp_path, data, shards=3) as address, ringway.connect(address) as client:
        jobs = client.declare("jobs", spread=3, spread_order="per-key")
        for key in range(30):
            jobs.put(key=str(key))
        client.open("jobs.dead").delete()
    with serving(tmp_path, data, shards=1) as address, ringway.connect(address) as client:
        jobs = client.open("jobs")
        for _ in range(30):
            take(jobs).fail("no paper", retry=False)
        until(lambda: client.open("jobs.dead").stat()["ready"] == 30)
