"""A settlement that has failed never looks successful, and unread messages use no delivery."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from server import Proxy, until

import ringway
from ringway import Fate, LeaseLost, Message, Queue
from ringway.core import requests

WAYS: dict[str, Callable[[Message, Queue], Any]] = {
    "ack": lambda message, _: message.ack(),
    "nack": lambda message, _: message.nack(),
    "reject": lambda message, _: message.reject(),
    "release": lambda message, _: message.release(),
    "fail": lambda message, _: message.fail("no"),
    "reply": lambda message, _: message.reply("result"),
    "progress": lambda message, _: message.progress("half"),
    "transfer": lambda message, results: message.transfer(results, "result"),
    "extend": lambda message, _: message.extend(),
}


@pytest.fixture
def client(one_port: str) -> Iterator[ringway.Client]:
    with ringway.connect(one_port) as client:
        yield client


def ask(client: ringway.Client, name: str, count: int = 1) -> tuple[Queue, Queue]:
    """A queue with jobs, and the queue that they name for their results."""
    jobs, results = client.declare(name), client.declare(f"{name}/results")
    job = ringway.NewMessage("job", headers={"ringway-reply-to": results.name})
    jobs.put_many([job] * count)
    return jobs, results


def deliveries(jobs: Queue, count: int) -> list[tuple[int, int]]:
    """The sequences and deliveries of so many messages, in the order of their delivery."""
    until(lambda: jobs.stat()["ready"] == count)
    return [(message.sequence, message.deliveries) for message in jobs.take(count)]


@pytest.mark.parametrize("first", WAYS)
def test_every_attempt_after_the_lease_fails(client: ringway.Client, name: str, first: str) -> None:
    jobs, results = ask(client, name)
    [message] = jobs.take(lease=0.05)
    until(lambda: jobs.stat()["ready"] == 1)
    for way in [first, first, *WAYS]:
        with pytest.raises(LeaseLost):
            WAYS[way](message, results)
        assert message.lost and not message.settled
    for settle in (jobs.ack, jobs.nack, jobs.reject):
        with pytest.raises(LeaseLost) as late:
            settle([message])
        assert late.value.settled == ringway.Settled(0, 1, 0)
    assert jobs.stat()["ready"] == 1


def test_a_batch_notes_which_messages_were_late(client: ringway.Client, name: str) -> None:
    jobs, _ = ask(client, name, 3)
    messages = jobs.take(3)
    lease = messages[0].lease
    client.carrier.call(requests.nack(lease.queue, lease.id, [1]))
    with pytest.raises(LeaseLost, match="2 messages were acknowledged, and 1 were not") as late:
        jobs.ack(messages)
    assert (late.value.settled, late.value.fate) == (ringway.Settled(2, 1, 0), Fate.REFUSED)
    assert [message.lost for message in messages] == [False, True, False]
    messages[0].ack()
    with pytest.raises(LeaseLost) as late:
        messages[1].ack()
    assert late.value.fate is Fate.REFUSED


@pytest.mark.parametrize("way", ["ack", "nack", "reject"])
def test_a_late_lease_does_not_keep_a_batch_from_its_other_leases(
    client: ringway.Client, name: str, way: str
) -> None:
    jobs, _ = ask(client, name, 3)
    timely = jobs.take(2, lease=600)
    expired = jobs.take(lease=0.05)
    until(lambda: jobs.stat()["ready"] == 1)
    with pytest.raises(LeaseLost) as late:
        getattr(jobs, way)(expired + timely)
    assert late.value.settled == ringway.Settled(2, 1, 0)
    assert jobs.stat()["leased"] == 0
    assert getattr(jobs, way)(timely) == ringway.Settled(0, 2, 0), "a repeat succeeds"


def test_a_batch_judges_settled_messages_as_single_calls_do(
    client: ringway.Client, name: str
) -> None:
    jobs, _ = ask(client, name, 4)
    jobs.ack(jobs.take(acknowledged=True))
    done, returned, held = jobs.take(3, lease=600)
    done.ack()
    returned.nack(600)
    jobs.nack([done, returned])
    with pytest.raises(LeaseLost, match="returned to the queue before"):
        jobs.ack([done, returned])
    jobs.delete()
    jobs.ack([done])
    with pytest.raises(LeaseLost) as late:
        jobs.ack([held])
    assert isinstance(late.value, ringway.NoSuchQueue)


@pytest.mark.parametrize("way", ["nack", "reject", "release", "fail"])
def test_a_returned_message_cannot_be_acknowledged(
    client: ringway.Client, name: str, way: str
) -> None:
    jobs, results = ask(client, name)
    [message] = jobs.take()
    for _ in range(2):
        WAYS[way](message, results)
    for later in ("ack", "reply", "transfer", "progress"):
        with pytest.raises(LeaseLost, match="before"):
            WAYS[later](message, results)


def test_messages_of_a_closed_consumer_cannot_be_acknowledged(
    client: ringway.Client, name: str
) -> None:
    jobs, _ = ask(client, name)
    with jobs.consume() as loop:
        message = next(loop)
    with jobs.subscribe() as pushed:
        again = next(pushed)
    for late in (message, message, again, again):
        with pytest.raises(LeaseLost):
            late.ack()


def test_concurrent_attempts_agree(one_port: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(one_port) as client:
            jobs = await client.declare(name)
            await jobs.put_many(["1", "2", "3"])
            first, second, third = await jobs.take(3)
            await asyncio.gather(first.ack(), first.ack())
            both = await asyncio.gather(second.nack(), second.ack(), return_exceptions=True)
            assert both[0] is None and isinstance(both[1], LeaseLost)
            cancelled = asyncio.ensure_future(third.ack())
            await asyncio.sleep(0)
            cancelled.cancel()
            await third.ack()
            assert (await jobs.stat())["messages"] == 1

    asyncio.run(run())


@pytest.mark.parametrize("way", ["ack", "reply", "batch"])
def test_a_repeat_within_the_lease_succeeds(
    client: ringway.Client, proxy: Proxy, name: str, way: str
) -> None:
    jobs, results = ask(client, name)
    with ringway.connect(proxy.address) as worker, ThreadPoolExecutor() as threads:
        [message] = (queue := worker.open(name)).take(lease=600)
        proxy.drop_replies = True
        settle = WAYS.get(way, lambda message, _: queue.ack([message]))
        attempt = threads.submit(settle, message, results)
        until(lambda: jobs.stat()["messages"] == 0)
        proxy.break_connections(drop_replies=False)
        attempt.result()
        assert message.settled
    assert results.stat()["ready"] == (way == "reply")


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_repeat_after_the_lease_fails(
    client: ringway.Client, proxy: Proxy, name: str, is_batch: bool
) -> None:
    jobs, _ = ask(client, name)
    with ringway.connect(proxy.address) as worker, ThreadPoolExecutor() as threads:
        queue = worker.open(name)
        [message] = queue.take(lease=0.05)
        until(lambda: jobs.stat()["ready"] == 1)
        proxy.drop_replies = True
        attempt = threads.submit(lambda: queue.ack([message]) if is_batch else message.ack())
        until(lambda: proxy.dropped)
        proxy.break_connections(drop_replies=False)
        error = attempt.exception()
        assert isinstance(error, LeaseLost) and error.fate is Fate.UNKNOWN
        with pytest.raises(LeaseLost) as late:
            message.ack()
        assert late.value.fate is Fate.UNKNOWN


@pytest.mark.parametrize("way", ["reply", "transfer"])
def test_a_refused_result_is_not_acknowledged(client: ringway.Client, name: str, way: str) -> None:
    jobs, results = ask(client, name)
    results.pause("puts")
    for message in jobs.consume():
        with pytest.raises(ringway.Paused):
            WAYS[way](message, results)
        assert not message.settled and not message.lost
        if message.deliveries == 2:
            results.resume()
            WAYS[way](message, results)
            break
    assert (jobs.stat()["messages"], results.stat()["ready"]) == (0, 1)


def test_a_failure_is_retried_and_then_has_its_error(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name, deliveries_max=2)
    jobs.put("job")
    [message] = jobs.take()
    with pytest.raises(ringway.InvalidArgument):
        message.fail("no", delay=1, retry=False)
    began = time.monotonic()
    message.fail("not yet", delay=0.2)
    [message] = jobs.take(wait=20)
    assert time.monotonic() - began > 0.15
    try:
        raise KeyError("no such user \udcff")
    except KeyError as error:
        message.fail(error)
    [letter] = client.open(f"{name}.dead").take(wait=20)
    assert letter.headers["ringway-error"].startswith(b"KeyError: 'no such user")
    assert b"test_settling.py" in letter.headers["ringway-traceback"]


def test_a_released_message_keeps_its_deliveries(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name, deliveries_max=1, backoff=600)
    jobs.put("job")
    for _ in range(3):
        [message] = jobs.take()
        assert message.deliveries == 1
        message.release()


@pytest.mark.parametrize("end", ["close", "drop", "client"])
@pytest.mark.parametrize("kind", ["consume", "subscribe"])
def test_unread_messages_use_no_delivery(
    client: ringway.Client, one_port: str, name: str, kind: str, end: str
) -> None:
    jobs, _ = ask(client, name, 6)
    with ringway.connect(one_port) as worker:
        queue = worker.open(name)
        loop = queue.consume(prefetch=4) if kind == "consume" else queue.subscribe(4, batch_max=2)
        next(loop).ack()
        if end == "client":
            worker.close()
        elif end == "close":
            loop.close()
        del loop
        gc.collect()
        assert deliveries(jobs, 5) == [(sequence, 1) for sequence in range(1, 6)]


def test_pushes_on_their_way_use_no_delivery(client: ringway.Client, name: str) -> None:
    jobs, _ = ask(client, name, 3)
    for _ in range(20):
        jobs.subscribe(batch_max=1).close()
        assert jobs.stat()["leased"] == 0
    assert deliveries(jobs, 3) == [(0, 1), (1, 1), (2, 1)]


def test_a_cancelled_take_uses_no_delivery(one_port: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(one_port) as client:
            jobs = await client.declare(name)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(jobs.take(wait=20), 0.1)
            await jobs.put("job")
            [message] = await jobs.take(wait=20)
            assert message.deliveries == 1

    asyncio.run(run())


def test_a_cancelled_request_ends_its_wait(one_port: str, name: str) -> None:
    async def check(queue: Any, figure: str, work: Any) -> None:
        async def until_it(waits: bool) -> None:
            while True:
                if bool((await queue.stat())[figure]) == waits:
                    return
                await asyncio.sleep(0.005)

        task = asyncio.ensure_future(work)
        await asyncio.wait_for(until_it(True), 60)
        task.cancel()
        await asyncio.wait_for(until_it(False), 20)

    async def consume(queue: Any) -> None:
        async for _ in queue.consume():
            pass

    async def run() -> None:
        async with ringway.aio.connect(one_port) as client:
            for parts in (0, 2):
                idle = await client.declare(f"{name}-{parts}", spread=parts, wait_max=600)
                await check(idle, "waiting_takes", idle.take(wait=600))
                await check(idle, "waiting_takes", consume(idle))
            full = await client.declare(name, messages_max=1, when_full="hold", wait_max=600)
            await full.put("first")
            await check(full, "held_puts", full.put("cancelled"))

    asyncio.run(run())
    with ringway.connect(one_port) as client:
        full = client.open(name)
        with pytest.raises(ringway.DeadlineExceeded):
            full.put("late", timeout=0.5)
        until(lambda: full.stat()["held_puts"] == 0)
        assert [it.payload for _ in "ab" for it in full.take(acknowledged=True)] == [b"first"]


def test_an_extension_behind_the_last_ack_is_no_loss(
    address: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=600)
        queue.put("x")
        [message] = queue.take(wait=20)
        message.ack()
        client.carrier.tell(client.carrier.engine.extend, message.lease)
        until(lambda: message.lease.lost)
    assert not message.lost and "a lease ended" not in caplog.text


@pytest.mark.parametrize("deliveries_max", [1, 16])
def test_a_busy_loop_fetches_with_its_acknowledgement(
    client: ringway.Client, name: str, monkeypatch: pytest.MonkeyPatch, deliveries_max: int
) -> None:
    monkeypatch.setattr("ringway.blocking.intake.EARLY_SECONDS", 600)
    monkeypatch.setattr("ringway.blocking.intake.ANSWER_SECONDS", 600)
    jobs = client.declare(name, deliveries_max=deliveries_max, lease=600)
    jobs.put_many(["job"] * 30)
    for message in jobs.consume():
        with message:
            assert jobs.stat()["takes"] == message.sequence + 1
        figures, is_early = jobs.stat(), message.sequence >= 8 and deliveries_max > 1
        assert (figures["acks"], figures["leased"]) == (message.sequence + 1, is_early)
        if message.sequence == 19:
            break
    assert deliveries(jobs, 10) == [(sequence, 1) for sequence in range(20, 30)]


def test_a_busy_loop_that_pauses_keeps_no_message(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name, lease=600)
    jobs.put_many(["job"] * 30)
    seen = []
    for message in jobs.consume(idle=0):
        with message:
            seen.append((message.sequence, message.deliveries))
        until(lambda: jobs.stat()["leased"] == 0)
    assert seen == [(sequence, 1) for sequence in range(30)]


@pytest.mark.parametrize("cause", ["lease", "queue"])
def test_a_busy_loop_raises_for_a_late_message(one_port: str, name: str, cause: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(one_port) as client:
            jobs = await client.declare(name, lease=600)
            await jobs.put_many(["job"] * 30)
            with pytest.raises(LeaseLost) as late:
                async for message in jobs.consume(idle=0):
                    async with message:
                        if message.sequence == 8:
                            end = requests.nack(message.lease.queue, message.lease.id, [0])
                            await (client.carrier.call(end) if cause == "lease" else jobs.delete())
            assert (message.sequence, late.value.fate) == (8, Fate.REFUSED)

    asyncio.run(run())
