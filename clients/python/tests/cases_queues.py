"""Queues, groups and figures in the Python client. Both clients run each case."""

from __future__ import annotations

import pytest

import ringway
from ringway.aio import Client


async def case_declare(client: Client, name: str) -> None:
    """A queue is created once, and errors are raised for wrong names and options."""
    queue = await client.declare(name, lease=5, when_full="hold", messages_max=10)
    again = await client.declare(name)
    assert (await again.describe()).options.lease == 5
    with pytest.raises(ringway.InvalidName):
        await client.declare("no spaces")
    with pytest.raises(ringway.InvalidOption):
        await client.declare(f"{name}-2", lease=1e6)
    assert await queue.delete() == 0
    with pytest.raises(ringway.NoSuchQueue) as gone:
        await client.open(name)
    assert gone.value.fate is ringway.Fate.REFUSED


async def case_alter_pause_rename(client: Client, name: str) -> None:
    """Options and names of queues can be changed."""
    queue = await client.declare(name, lease=5)
    await queue.alter(ttl=60, backoff=1)
    description = await queue.describe()
    assert (description.options.lease, description.options.ttl) == (5, 60)
    await queue.pause("puts")
    with pytest.raises(ringway.Paused):
        await queue.put(b"x")
    assert (await queue.describe()).paused == "puts"
    await queue.pause("takes")
    assert (await queue.describe()).paused == "both"
    await queue.resume()
    await queue.put(b"x")
    engine = client.carrier.engine
    names = (f"{name}-{number}" for number in range(100))
    new = next(other for other in names if engine.partition_of(other) == engine.partition_of(name))
    await queue.rename(new)
    assert (await queue.describe()).name == new
    assert await queue.purge() == 1


async def case_groups(client: Client, name: str) -> None:
    """Groups are created, found, paused, listed and deleted."""
    queue = await client.declare(name)
    audit = await queue.group("audit")
    await queue.group("late", start="latest", paused=True)
    await queue.put(b"x")
    [message] = await audit.take()
    await message.ack()
    late = await queue.open_group("late")
    assert await late.take() == []
    await late.resume()
    async for message in late.consume(idle=0.1):
        async with message:
            assert message.payload == b"x"
    groups = {group.name: group for group in await queue.groups()}
    assert set(groups) == {"default", "audit", "late"}
    assert groups["audit"].figures["acks"] == 1
    await audit.delete()
    with pytest.raises(ringway.NoSuchGroup):
        await audit.take()


async def case_bind_and_publish(client: Client, name: str) -> None:
    """Bindings are listed and removed."""
    queue = await client.declare(name)
    await queue.bind(f"{name}.*.eu")
    assert f"{name}.*.eu" in [binding.pattern for binding in await client.bindings()]
    assert await client.publish(f"{name}.new.eu", [b"x", b"y"]) == (1, 1, 0)
    assert await queue.unbind(f"{name}.*.eu")
    with pytest.raises(ringway.PublishIncomplete, match="no queue is bound") as unheard:
        await client.publish(f"{name}.new.eu", b"x", allow_partial=True)
    assert (unheard.value.published, unheard.value.fate) == ((0, 0, 0), ringway.Fate.REFUSED)
    assert await client.publish(f"{name}.new.eu", b"x", allow_unheard=True) == (0, 0, 0)


async def case_move(client: Client, name: str) -> None:
    """Ready messages move to another queue: all, or those with a header."""
    queue, other = await client.declare(name), await client.declare(f"{name}-other")
    await queue.put(b"eu", headers={"region": "eu"})
    await queue.put(b"us", headers={"region": "us"})
    assert (await queue.move(other, header=("region", "eu"))).moved == 1
    assert [message.payload for message in await other.take(10)] == [b"eu"]
    assert (await queue.move(other)).moved == 1


async def case_looking(client: Client, name: str) -> None:
    """Queues and figures of the plane are listed."""
    queue = await client.declare(name)
    await queue.put_many([b"x"] * 250)
    [listed] = [listed for listed in await client.queues(name) if listed.name == name]
    assert (listed.ready, listed.leased) == (250, 0)
    assert len([message async for message in queue.browse()]) == 250
    assert len(await client.stat()) == 2
    assert await client.echo(b"abc") == b"abc"
    assert await client.ping() < 10
    assert client.state is ringway.State.READY


async def case_spread(client: Client, name: str) -> None:
    """A queue on several shards is used like any other."""
    queue = await client.declare(name, spread=2, spread_order="per-key", dedup=60)
    assert (await queue.describe()).parts == 2
    for number in range(20):
        await queue.put(b"x", key=str(number % 5), dedup_id=str(number))
    assert (await queue.put(b"x", key="0", dedup_id="0")).duplicate
    [listed] = [listed for listed in await client.queues(name) if listed.name == name]
    assert listed.ready + (await queue.stat())["blocked"] == 20
    seen = 0
    async for message in queue.consume(idle=0.2, prefetch=5):
        async with message:
            seen += 1
    assert seen == 20


async def case_a_publish_that_a_queue_refuses(client: Client, name: str) -> None:
    """The error says how many queues have stored it."""
    full, paused = await client.declare(name, messages_max=1), await client.declare(f"{name}-2")
    for queue in (full, paused):
        await queue.bind(f"{name}.*")
    assert await client.publish(f"{name}.x", b"1") == (2, 2, 0)
    with pytest.raises(ringway.PublishIncomplete, match="1 of the 2 queues") as partial:
        await client.publish(f"{name}.x", b"2", allow_unheard=True)
    assert (partial.value.published, partial.value.fate) == ((2, 1, 1), ringway.Fate.UNKNOWN)
    assert await client.publish(f"{name}.x", b"3", allow_partial=True) == (2, 1, 1)
    await paused.pause("puts")
    with pytest.raises(ringway.PublishIncomplete, match="0 stored them"):
        await client.publish(f"{name}.x", b"4", allow_partial=True)


async def case_keys_keep_their_order_in_a_new_spread_queue(client: Client, name: str) -> None:
    """That holds for a queue that is spread later too."""
    later = await client.declare(f"{name}-later")
    await later.alter(spread=2)
    for queue in (await client.declare(name, spread=2), later):
        for number in range(40):
            await queue.put(str(number), key="account-3")
        for number in range(40):
            [message] = await queue.take(10, wait=20) + await queue.take(10)
            async with message:
                assert int(message.payload) == number


async def case_held(client: Client, name: str) -> None:
    """A full queue can hold a put for a while before it refuses."""
    queue = await client.declare(name, messages_max=1, when_full="hold", wait_max=0.1)
    await queue.put(b"x")
    with pytest.raises(ringway.QueueFull) as full:
        await queue.put(b"y", timeout=5)
    assert full.value.fate is ringway.Fate.REFUSED


async def case_deadlines(client: Client, name: str) -> None:
    """A call ends after its timeout, and the error says whether it was sent."""
    queue = await client.declare(name)
    with pytest.raises(ringway.DeadlineExceeded) as late:
        await queue.take(wait=30, timeout=0.1)
    assert late.value.fate is ringway.Fate.UNKNOWN
    await queue.put(b"x")
    # The abandoned take received the message and returned it.
    [message] = await queue.take(wait=5)
    assert message.payload == b"x"
