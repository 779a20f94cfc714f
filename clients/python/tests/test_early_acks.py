"""A loop whose work outlasts its body causes one warning. Other loops cause none."""

from __future__ import annotations

import asyncio
import copy
import pickle
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice, pairwise
from multiprocessing.pool import ThreadPool
from typing import Any

import pytest
from server import until

import ringway

WARNING = "after consume() has acknowledged them"
Program = Callable[[ringway.Queue, ringway.Consumer], object]


def read(message: ringway.Message) -> bytes:
    return message.payload


def mapped_by_an_executor(_: ringway.Queue, loop: ringway.Consumer) -> None:
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(read, loop))


def mapped_by_a_pool(_: ringway.Queue, loop: ringway.Consumer) -> None:
    with ThreadPool(2) as threads:
        threads.map(read, loop)


def submitted_to_a_busy_executor(_: ringway.Queue, loop: ringway.Consumer) -> None:
    with ThreadPoolExecutor(1) as threads:
        threads.submit((is_over := threading.Event()).wait)
        for message in loop:
            threads.submit(read, message)
        is_over.set()


def submitted_and_begun(_: ringway.Queue, loop: ringway.Consumer) -> None:
    has_read, is_over = threading.Semaphore(0), threading.Event()

    def work(message: ringway.Message) -> None:
        read(message)
        has_read.release()
        is_over.wait()

    with ThreadPoolExecutor(3) as threads:
        for message in loop:
            threads.submit(work, message)
            has_read.acquire()
        is_over.set()


def pickled_for_a_process(_: ringway.Queue, loop: ringway.Consumer) -> None:
    with pytest.raises(TypeError):
        pickle.dumps(list(loop))


def read_and_collected(loop: ringway.Consumer) -> list[ringway.Message]:
    return [message for message in loop if read(message)]


EARLY: dict[str, Program] = {
    "executor map": mapped_by_an_executor,
    "pool map": mapped_by_a_pool,
    "submit": submitted_to_a_busy_executor,
    "submit, begun": submitted_and_begun,
    "pickle": pickled_for_a_process,
    "list": lambda _, loop: [read(it) for it in list(loop)],
    "islice": lambda _, loop: [it.read() for it in list(islice(loop, 2))],
    "read again": lambda _, loop: [read(it) for it in read_and_collected(loop)],
    "late ack": lambda _, loop: read_and_collected(loop)[0].ack(),
    "late ack of a batch": lambda queue, loop: queue.ack(read_and_collected(loop)),
}


def submitted_and_awaited(_: ringway.Queue, loop: ringway.Consumer) -> None:
    with ThreadPoolExecutor(2) as threads:
        for message in loop:
            threads.submit(read, message).result()


def acknowledged_in_the_body(_: ringway.Queue, loop: ringway.Consumer) -> None:
    seen = []
    for message in loop:
        message.ack()
        seen.append(message)
    assert len([read(it) for it in seen]) == 3


def read_pairs(loop: ringway.Consumer) -> Iterator[tuple[ringway.Message, ringway.Message]]:
    return pairwise(message for message in loop if read(message))


SOUND: dict[str, Program] = {
    "plain": lambda _, loop: [read(it) for it in loop],
    "copy": lambda _, loop: [copy.copy(it) for it in loop],
    "drain": lambda _, loop: len(list(loop)),
    "compare": lambda _, loop: [read(old) < read(new) for old, new in read_pairs(loop)],
    "last again": lambda _, loop: read(read_and_collected(loop)[-1]),
    "submit and wait": submitted_and_awaited,
    "own ack": acknowledged_in_the_body,
}


@pytest.mark.parametrize("program", EARLY | SOUND)
def test_with_threads(
    program: str, address: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many([*"abc"])
        (EARLY | SOUND)[program](queue, queue.consume(idle=0.1))
    assert caplog.text.count(WARNING) == caplog.text.count(repr(queue)) == (program in EARLY)


@pytest.mark.parametrize("way", ["awaited", "not begun", "begun", "wrapped", "gathered"])
def test_with_tasks(way: str, address: str, name: str, caplog: pytest.LogCaptureFixture) -> None:
    async def handle(message: ringway.aio.Message) -> None:
        await message.read()
        await asyncio.sleep(0.01)

    async def limited(work: Any) -> None:
        async with asyncio.Semaphore(1):
            await work

    async def main() -> None:
        async with ringway.aio.connect(address) as client:
            queue, rest = await client.declare(name), list[Any]()
            await queue.put_many([*"abc"])
            async for message in queue.consume(idle=0.1):
                work = handle(message)
                if way == "wrapped":
                    work = limited(work)
                rest.append(work if way == "gathered" else asyncio.create_task(work))
                if way == "awaited":
                    await rest[-1]
                elif way in ("begun", "wrapped"):
                    await asyncio.sleep(0)
            await asyncio.gather(*rest)

    asyncio.run(main())
    assert caplog.text.count(WARNING) == (way != "awaited")


def test_returning_a_message_that_its_loop_has_acknowledged_causes_a_warning(
    address: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many([*"abcde"])
        [own] = queue.take()
        own.ack()
        own.nack()
        batch = [*queue.consume(idle=0.2)]
        until(lambda: all(it.settled for it in batch))
        batch[0].ack()
        assert "does not come again" not in caplog.text
        batch[1].nack()
        batch[2].reject()
        batch[3].release()
        assert caplog.text.count("does not come again") == 3
