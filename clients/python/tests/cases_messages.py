"""Messages in the Python client. Both clients run each case (test_conformance.py)."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

import pytest

import ringway
from ringway.aio import Client


async def case_put_take_ack(client: Client, name: str) -> None:
    """Messages know their sequence, and whether they are settled."""
    queue = await client.declare(name)
    assert (await queue.put(b"one")).sequence == 0
    assert (await queue.put_many(["two", b"three"])).sequences == [1, 2]
    messages = await queue.take(10)
    assert [message.payload for message in messages] == [b"one", b"two", b"three"]
    assert [message.sequence for message in messages] == [0, 1, 2]
    assert not messages[0].settled
    await messages[0].ack()
    assert messages[0].settled
    assert (await queue.ack(messages[1:])).settled == 2
    await queue.put(b"four")
    [message] = await queue.take(acknowledged=True)
    assert message.settled


async def case_attributes(client: Client, name: str) -> None:
    """Attributes of a message are delivered with it."""
    queue = await client.declare(name)
    await queue.put("text", key="customer-3", priority=2, headers={"type": "new"}, ttl=60)
    [message] = await queue.take()
    assert (message.payload, message.key, message.priority) == (b"text", b"customer-3", 2)
    assert message.headers == {"type": b"new"}
    assert message.deliveries == 1


async def case_nack_and_reject(client: Client, name: str) -> None:
    """Returned messages are delivered again, and rejected ones become dead letters."""
    queue = await client.declare(name)
    await queue.put(b"hard")
    [message] = await queue.take()
    await message.nack(delay=0.05)
    [message] = await queue.take(wait=5)
    await message.reject()
    dead = await client.open(f"{name}.dead")
    [letter] = [letter async for letter in dead.browse()]
    assert dict(letter.record.headers)["ringway-reason"] == b"rejected"
    assert (await dead.move()).moved == 1
    assert len(await queue.take()) == 1


async def case_late_acknowledgement(client: Client, name: str) -> None:
    """Settling a message after its lease has ended is an error."""
    queue = await client.declare(name, lease=0.05)
    await queue.put(b"slow")
    [late] = await queue.take()
    [again] = await queue.take(wait=5, lease=30)
    with pytest.raises(ringway.LeaseLost) as lost:
        await late.ack()
    assert lost.value.fate is ringway.Fate.REFUSED
    assert await again.extend(60) == 60
    await again.ack()


async def case_delay_and_time(client: Client, name: str) -> None:
    """Scheduled messages wait, and can be cancelled."""
    queue = await client.declare(name)
    soon = datetime.now(timezone.utc) + timedelta(seconds=0.1)
    await queue.put(b"soon", at=soon)
    later = await queue.put(b"later", delay=3600)
    assert later.runs[0].outcome == "scheduled"
    assert [message.payload async for message in queue.browse("scheduled")] == [b"soon", b"later"]
    assert await queue.remove([later.sequence]) == (1, 0)
    [message] = await queue.take(wait=5)
    assert message.payload == b"soon"


async def case_consume(client: Client, name: str) -> None:
    """The loop returns the message at which it ends early."""
    queue = await client.declare(name)
    await queue.put_many([b"1", b"2", b"3", b"4"])
    seen = []
    async with queue.consume(prefetch=3) as messages:
        async for message in messages:
            seen.append(message.payload)
            if len(seen) == 2:
                break
            await message.ack()
    assert seen == [b"1", b"2"]
    again = []
    async for message in queue.consume(idle=0.2):
        async with message:
            again.append((message.payload, message.deliveries))
    assert again == [(b"2", 2), (b"3", 1), (b"4", 1)]
    assert (await queue.stat())["messages"] == 0


async def case_consume_raises(client: Client, name: str) -> None:
    """A message whose processing fails is delivered again."""
    queue = await client.declare(name)
    await queue.put(b"once more")
    with pytest.raises(ZeroDivisionError):
        async for message in queue.consume():
            message.deliveries // 0
    async for message in queue.consume():
        assert message.deliveries == 2
        await message.ack()
        break
    assert (await queue.stat())["messages"] == 0


async def case_with_settles_a_message(client: Client, name: str) -> None:
    """It acknowledges, reports an exception, and leaves a settled message as it is."""
    queue = await client.declare(name, deliveries_max=1)
    await queue.put_many(["done", "failed", "released"])
    done, failed, released = await queue.take(3)
    async with done:
        pass
    with pytest.raises(ZeroDivisionError):
        async with failed:
            failed.deliveries // 0
    async with released:
        await released.release()
    stat = await queue.stat()
    assert (stat["acks"], stat["ready"], stat["leased"]) == (1, 1, 0)
    [letter] = await (await client.open(f"{name}.dead")).take()
    assert letter.payload == b"failed"
    assert b"ZeroDivisionError" in letter.headers["ringway-error"]


async def case_with_after_the_lease(client: Client, name: str) -> None:
    """A late acknowledgement raises, and a late failure does not hide the error of the work."""
    queue = await client.declare(name)
    await queue.put_many(["a", "b"])
    late, failed = await queue.take(2, lease=0.01)
    assert await queue.take(2, wait=20)
    with pytest.raises(ringway.LeaseLost):
        async with late:
            pass
    with pytest.raises(ZeroDivisionError):
        async with failed:
            failed.deliveries // 0


async def case_consume_without_settling(client: Client, name: str) -> None:
    """One message becomes a dead letter, and those that were fetched in advance return."""
    queue = await client.declare(name)
    await queue.put_many(["1", "2", "3"])
    with pytest.raises(ringway.Unsettled, match="with message:"):
        async for _ in queue.consume(prefetch=3, idle=0):
            pass
    left = await queue.take(3)
    assert [(it.payload, it.deliveries) for it in left] == [(b"2", 1), (b"3", 1)]
    [letter] = await (await client.open(f"{name}.dead")).take(3)
    assert (letter.payload, b"with message:" in letter.headers["ringway-error"]) == (b"1", True)


async def case_consume_extends(client: Client, name: str) -> None:
    """The body of the loop may take longer than the lease."""
    queue = await client.declare(name, lease=0.8)
    await queue.put(b"long")
    async for message in queue.consume(idle=0.1):
        await client.carrier.sleep(1.5)
        await message.ack()
    stat = await queue.stat()
    assert (stat["acks"], stat["expired_leases"]) == (1, 0)


async def case_subscribe(client: Client, name: str) -> None:
    """Messages are pushed while there is credit, and return when the subscription ends."""
    queue = await client.declare(name)
    async with await queue.subscribe(credit=2) as messages:
        await queue.put_many([b"1", b"2", b"3"])
        first, second = await messages.__anext__(), await messages.__anext__()
        assert (await queue.stat())["ready"] == 1
        await messages.credit(3)
        third = await messages.__anext__()
        assert [m.payload for m in (first, second, third)] == [b"1", b"2", b"3"]
        await first.ack()
    assert second.lost
    assert [message.payload for message in await queue.take(10)] == [b"2", b"3"]


async def case_large_batches(client: Client, name: str) -> None:
    """Invalid messages are refused before anything is sent."""
    queue = await client.declare(name)
    with pytest.raises(ringway.TooLarge) as large:
        await queue.put_many([bytes(60_000)] * 20)
    assert large.value.fate is ringway.Fate.NOT_SENT
    await queue.put_many([bytes(60_000)] * 17)
    assert len(await queue.take(100)) <= 17
