"""Requests go to the shard of their partition, also after a restart with other shards."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from functools import partial

import pytest
from plane import Plane, greeting

import ringway
from ringway.aio import Client
from ringway.core import requests
from ringway.core.fields import Fields
from ringway.core.replies import read_greeting
from ringway.core.routing import partition_of_name
from ringway.core.subscription import Subscription
from ringway.core.ticket import Waiter

SIXTEEN_ON_3 = bytes(partition % 3 for partition in range(16))
TWO_ON_5 = bytes([3, 1])


async def shards_of(client: Client, partitions: Iterable[int]) -> list[int]:
    """The shard that answers a request about a queue, for a queue in each partition."""
    asked = (client.carrier.call(requests.bind(one << 24 | 1, "x")) for one in partitions)
    return await asyncio.gather(*asked)


async def arrive_at(client: Client, shards: Iterable[int]) -> None:
    """Repeats requests about the first partitions until these shards answer them."""
    wanted, end = list(shards), time.monotonic() + 30
    while (answered := await shards_of(client, range(len(wanted)))) != wanted:
        assert time.monotonic() < end, answered


async def keep_connections(client: Client, plane: Plane, count: int) -> None:
    """Waits until only so many connections are open."""
    end = time.monotonic() + 30
    while len(plane.open) != count:
        assert time.monotonic() < end, len(plane.open)
        await client.ping()


def test_a_server_that_is_too_old_is_named() -> None:
    with pytest.raises(ringway.UnsupportedVersion, match="upgrade it"):
        read_greeting(Fields(greeting(1, 3, SIXTEEN_ON_3, version=5)))


@pytest.mark.parametrize("partitions", [b"", b"\x00\x02"])
def test_a_greeting_with_invalid_partitions(partitions: bytes) -> None:
    with pytest.raises(ringway.ProtocolBroken):
        read_greeting(Fields(greeting(0, 2, partitions)))


@pytest.mark.parametrize("shards, partitions", [(3, SIXTEEN_ON_3), (5, TWO_ON_5)])
def test_each_shard_has_one_connection(shards: int, partitions: bytes) -> None:
    async def run() -> None:
        async with Plane(shards, partitions) as plane, ringway.aio.connect(plane.address) as client:
            await arrive_at(client, partitions)
            for name in ("a", "emails", "invoices/2026-11", "ZZZ"):
                partition = partition_of_name(name, len(partitions))
                assert client.carrier.engine.partition_of(name) == partition
                opened = client.carrier.call(requests.open_queue(name, partition))
                assert await opened == partitions[partition]
            assert len(client.carrier.engine.endpoints()) == len({0, *partitions})
            await keep_connections(client, plane, len({0, *partitions}))

    asyncio.run(run())


def test_a_restart_with_another_number_of_shards_and_partitions() -> None:
    async def run() -> None:
        plane = Plane(3, SIXTEEN_ON_3)
        async with plane, ringway.aio.connect(plane.address) as client:
            await client.ping()
            await arrive_at(client, SIXTEEN_ON_3)
            for shards, partitions in [(5, TWO_ON_5), (2, bytes([0, 1, 0, 1])), (3, SIXTEEN_ON_3)]:
                await plane.restart(shards, partitions)
                await client.ping()
                await arrive_at(client, partitions)
                await keep_connections(client, plane, len({0, *partitions}))
                # Ids from before the restart may have a partition that does not exist any more.
                assert await shards_of(client, [200]) == [0]
            await plane.restart(5, TWO_ON_5)
            assert len(await shards_of(client, range(16))) == 16, "without a new greeting"

    asyncio.run(run())


def test_requests_follow_partitions_although_the_first_connection_is_unused() -> None:
    async def run() -> None:
        plane = Plane(4, bytes([1, 2]))
        async with plane, ringway.aio.connect(plane.address) as client:
            await client.ping()
            await arrive_at(client, [1, 2])
            await plane.restart(4, bytes([3, 1]))
            await arrive_at(client, [3, 1])

    asyncio.run(run())


def test_a_subscription_is_changed_on_its_own_connection() -> None:
    """Also if its partition has moved to another shard, or its id belongs to another partition."""

    async def run() -> None:
        plane = Plane(3, bytes([0, 1, 2]))
        async with plane, ringway.aio.connect(plane.address) as client:
            engine = client.carrier.engine
            queue = 2 << 24 | 1
            began = asyncio.Event()
            await arrive_at(client, range(3))

            def begin(waiter: Waiter) -> None:
                hold = partial(engine.hold, queue)
                subscription = Subscription(requests.subscribe(queue), waiter, hold)
                subscription.began = lambda _: began.set()
                engine.subscribe(subscription, engine.deadline(None))

            subscription = await client.carrier.wait(begin, lambda _: None)
            await client.carrier.call(requests.credit(queue, subscription.id, 5))
            began.clear()
            await plane.restart(3, bytes([2, 0, 1]))
            await client.ping()
            await began.wait()
            await arrive_at(client, [2, 0])
            await client.carrier.call(requests.credit(queue, subscription.id, 5))
            engine.unsubscribe(queue, subscription)
            end = time.monotonic() + 30
            while any(endpoint.link.pushes for endpoint in engine.endpoints()):
                assert time.monotonic() < end
                await client.ping()

    asyncio.run(run())
