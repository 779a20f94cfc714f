"""Ids, tenants, limits and schedules in the Python client. Both clients run each case."""

from __future__ import annotations

import pytest

import ringway
from ringway import NewMessage
from ringway.aio import Client


async def case_the_life_of_a_job(client: Client, name: str) -> None:
    queue = await client.declare(name, track="1h")
    placed, job = await queue.put(b"x", id=7, tenant="tü", delay=3600), queue.job(7)
    again = await queue.put(b"y", id="7", headers={"ringway-id": "copied"}, keep_earlier=True)
    assert again.duplicate and again.sequence == placed.sequence
    with pytest.raises(ringway.DeadlineExceeded, match="still scheduled"):
        await job.result(0.01)
    assert await job.retry() == "waiting"
    [message] = await queue.take(10)
    assert (message.id, message.tenant, message.payload) == ("7", "tü", b"x")
    await message.progress("half")
    details = await job.details()
    assert (details.state, details.attempts, details.progress) == ("running", 1, "half")
    await message.fail("no paper", retry=False)
    with pytest.raises(ringway.JobFailed, match="no paper"):
        await job.result()
    await job.retry()
    await (await queue.take())[0].reply(b"\xff")
    assert (await job.result(), await job.cancel()) == (b"\xff", "done")
    await job.delete()
    with pytest.raises(ringway.NoSuchJob):
        await job.wait()


async def case_cancelled_and_large_jobs(client: Client, name: str) -> None:
    queue = await client.declare(name, track=3600)
    await queue.put(bytes(100_000), id="large")
    waiting = queue.job(f"@{(await queue.put()).sequence}")
    assert await waiting.cancel() == "cancelled"
    with pytest.raises(ringway.JobCancelled):
        await waiting.result()
    [message] = await queue.take(10)
    assert await queue.job("large").cancel() == "cancelling"
    await message.reply(await message.read())
    with pytest.raises(ringway.TooLarge, match="100000 bytes"):
        await queue.job("large").result()


async def case_tenants_and_wrong_labels(client: Client, name: str) -> None:
    queue = await client.declare(name)
    for wrong in ["", "a\n", "ü" * 128, "\udc80", True]:
        with pytest.raises(ringway.InvalidArgument, match="tenant is"):
            await queue.put(tenant=wrong)  # type: ignore[arg-type]
    for id in ["", "@1"]:
        with pytest.raises(ringway.InvalidArgument, match="id is"):
            await queue.put(id=id)
    await queue.put_many(NewMessage(tenant=tenant) for tenant in "aaab")
    assert {message.tenant for message in await queue.take(2)} == {"a", "b"}


async def case_controls(client: Client, name: str) -> None:
    await client.declare(name, lease=5, rate=0.5, tenant_concurrency=2)
    queue = await client.declare(name, track=60)
    assert await queue.controls() == ringway.Controls("0.5/s", None, None, 2, 60)
    await queue.alter(rate=None, tenant_concurrency=0, concurrency=3, tenant_rate="1/m", ttl=9)
    with pytest.raises(ringway.InvalidOption, match="not a rate"):
        await queue.alter(rate="fast", lease=6)
    assert await queue.controls() == ringway.Controls(None, 3, "1/m", None, 60)
    assert (await queue.describe()).options == ringway.Options(lease=5, ttl=9)


async def case_no_prefetch_under_limits(client: Client, name: str) -> None:
    queue = await client.declare(name, concurrency=8)
    await queue.put_many([b""] * 3)
    async for message in queue.consume(prefetch=5, idle=0):
        async with message:
            assert (await queue.stat())["leased"] == 1
    await queue.put_many([b""] * 9)
    async with await queue.subscribe(3) as pushed:
        held = []
        for count in (1, 2, 3):
            held += await pushed.next(20)
            assert len(held) == (await queue.stat())["leased"] == count
        assert not await pushed.next(0.05)
        await pushed.credit(9)
        assert len(await pushed.next(20)) == 1


async def case_schedules(client: Client, name: str) -> None:
    queue, names = await client.declare(name), [f"s{number:03}" for number in range(260)]
    for one in names:
        await queue.set_schedule(one, b"\xff", cron="0 3 29 2 *", zone="Asia/Tokyo", tenant=4)
    listed = await queue.schedules()
    assert [it.name for it in listed] == names
    assert [it for it in await client.schedules() if it.queue == name] == listed
    assert (await queue.pause_schedule("s000")).next is None
    assert ((await queue.resume_schedule("s000")).next or 0) % 86_400 == 18 * 3600
    ran, [message] = await queue.run_schedule("s000"), await queue.take()
    assert (message.id, message.tenant, message.payload) == (ran.last_id, "4", b"\xff")
    assert (await queue.remove_schedule("s000")).payload == b"\xff"
    with pytest.raises(ringway.NoSuchSchedule):
        await queue.run_schedule("s000")
    flow = client.flow(name)
    await flow.define(f'one = {{ queue = "{name}" }}')
    await flow.set_schedule("leap", "input", cron="0 3 29 2 *")
    await flow.run_schedule("leap")
    assert [step.payload for step in await queue.take(wait=20)] == [b"input"]


async def case_one_message_of_a_key_batch_gets_its_own_lease(client: Client, name: str) -> None:
    failed = await client.declare(f"{name}-failed")
    queue = await client.declare(name, key_batches=True, dead_letters=failed.name)
    assert await queue.controls() == ringway.Controls(dead_letters=failed.name, key_batches=True)
    await queue.put_many([NewMessage(payload, key="k") for payload in "ab"])
    first, second = await queue.take(9)
    own = await second.extend_one(3600)
    with pytest.raises(ringway.LeaseLost, match="a lease of its own"):
        await second.ack()
    await first.extend(0.001)
    assert [it.payload for it in await queue.take(9, wait=50)] == [b"a"]
    await own.reject()
    assert [it.payload for it in await failed.take(9, wait=50)] == [b"b"]
    await queue.alter(key_batches=False, dead_letters=None)
    assert await queue.controls() == ringway.Controls()


async def case_a_loop_keeps_the_order_of_key_batches(client: Client, name: str) -> None:
    queue, seen = await client.declare(name, key_batches=True), b""
    await queue.put_many([NewMessage(payload, key="k") for payload in "abc"])
    async for message in queue.consume(prefetch=9):
        seen += message.payload
        await (message.nack() if seen == b"ab" else message.ack())
        if len(seen) == 4:
            break
    assert seen == b"abbc"
