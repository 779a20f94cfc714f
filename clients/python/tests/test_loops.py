"""Only the program acknowledges, however a worker's loop ends and continues."""

from __future__ import annotations

import asyncio
import itertools
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
from operating import finished
from server import Proxy, until

import ringway

JOBS = [b"1", b"2", b"3"]


class Failed(Exception):
    """The error of a failed job."""


class Work:
    """Fails at the first attempt for each message, and stores finished messages."""

    def __init__(self) -> None:
        self.failed: set[bytes] = set()
        self.done: list[bytes] = []

    def __call__(self, message: Any) -> None:
        if message.payload not in self.failed:
            self.failed.add(message.payload)
            raise Failed(message)
        self.done.append(message.payload)


def yielded(loop: Iterator[Any]) -> Iterator[Any]:
    for message in loop:  # noqa: UP028 (another program)
        yield message


def yielded_from(loop: Iterator[Any]) -> Iterator[Any]:
    yield from loop


WRAPPERS: dict[str, Callable[[Any], Iterator[Any]]] = {
    "plain": lambda loop: loop,
    "iter": iter,
    "generator": yielded,
    "yield from": yielded_from,
    "expression": lambda loop: (message for message in loop),
    "enumerate": lambda loop: map(lambda pair: pair[1], enumerate(loop)),
    "zip": lambda loop: map(lambda pair: pair[1], zip(itertools.count(), loop, strict=False)),
    "islice": lambda loop: itertools.islice(loop, 100),
}


@pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)
def test_a_loop_that_goes_on_after_an_exception(
    address: str, name: str, wrap: Callable[[Any], Iterator[Any]]
) -> None:
    """The loop can be wrapped in a new iterator each time."""
    with ringway.connect(address) as client:
        queue, work = client.declare(name, lease=30), Work()
        queue.put_many(JOBS)
        loop = queue.consume(idle=0.3)
        while True:
            try:
                for message in wrap(loop):
                    work(message)
                    message.ack()
                break
            except Failed:
                pass
        assert sorted(work.done) == JOBS
        assert figures(queue) == (3, 0, 0)


@pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)
def test_an_iterator_that_is_entered_again_after_an_exception(
    address: str, name: str, wrap: Callable[[Any], Iterator[Any]]
) -> None:
    with ringway.connect(address) as client:
        queue, work = client.declare(name, backoff=0.001), Work()
        queue.put_many(JOBS)
        messages = iter(wrap(queue.consume()))
        while len(work.done) < len(JOBS):
            with suppress(Failed):
                for message in messages:
                    with message:
                        work(message)
                    break
        assert sorted(work.done) == JOBS
        assert figures(queue) == (3, 0, 0)


@pytest.mark.parametrize(
    "run",
    [
        lambda loop, threads: list(loop),
        lambda loop, threads: [message.payload for message in yielded(loop)],
        lambda loop, threads: [threads.submit(len, message.payload) for message in loop],
        lambda loop, threads: list(threads.map(repr, loop)),
        lambda loop, threads: list(itertools.pairwise(loop)),
    ],
)
def test_a_program_that_settles_nothing_loses_nothing(
    address: str, name: str, run: Callable[[Any, ThreadPoolExecutor], object]
) -> None:
    with ringway.connect(address) as client, ThreadPoolExecutor(2) as threads:
        queue = client.declare(name)
        queue.put_many(JOBS)
        with pytest.raises(ringway.Unsettled, match="add the line `with message:`"):
            run(queue.consume(idle=0.3, prefetch=2), threads)
        assert figures(queue) == (0, 2, 0)
        assert [it.payload for it in client.open(f"{name}.dead").browse()] == JOBS[:1]


@pytest.mark.usefixtures("interrupts")
def test_an_interrupted_block_returns_its_message(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        (queue := client.declare(name)).put("job")
        with pytest.raises(KeyboardInterrupt), queue.take()[0]:
            raise KeyboardInterrupt
        assert figures(queue) == (0, 1, 0)


def test_a_block_that_catches_the_refusal_of_its_result_returns_its_message(
    address: str, name: str
) -> None:
    with ringway.connect(address) as client:
        (queue := client.declare(name)).put("job")
        (results := client.declare(f"{name}-results")).pause("puts")
        with queue.take()[0] as message, pytest.raises(ringway.Paused):
            message.transfer(results, "result")
        assert figures(queue) == (0, 1, 0)


def test_work_returns_when_it_is_idle(address: str, name: str) -> None:
    """It fails if it has no queue."""
    with ringway.connect(address) as client:
        queue, done = client.declare(name), []
        queue.put_many(JOBS)
        queue.work(lambda job: done.append(job.payload), 2, idle=2)
        assert (sorted(done), figures(queue)) == (JOBS, (3, 0, 0))
        client.open(name).delete()
        with pytest.raises(ringway.DeadlineExceeded, match="cannot reach its queue"):
            queue.work(print, idle=0)


def test_messages_fetched_by_hand_are_settled_by_hand(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=2)
        queue.put_many([*JOBS, b"4"])
        loop = queue.consume(idle=10)
        first, second = next(loop), next(loop)
        second.ack()
        assert figures(queue) == (1, 2, 1)
        for expected in (b"3", b"4"):
            message = next(loop)
            assert message.payload == expected
            message.ack()
        again = next(loop)
        assert (again.payload, again.deliveries) == (first.payload, 2)
        again.ack()
        assert figures(queue) == (4, 0, 0)


def left_by_break(loop: ringway.Consumer) -> None:
    for _ in loop:
        break


def left_by_return(loop: ringway.Consumer) -> None:
    for _ in loop:
        return


def left_by_exception(loop: ringway.Consumer) -> None:
    with suppress(Failed):
        for message in loop:
            raise Failed(message)


def left_by_ctrl_c(loop: ringway.Consumer) -> None:
    with suppress(KeyboardInterrupt):
        for _ in loop:
            signal.raise_signal(signal.SIGINT)


def left_by_closing(loop: ringway.Consumer) -> None:
    for _ in loop:
        loop.close()


def left_in_a_generator(loop: ringway.Consumer) -> None:
    for _ in yielded(loop):
        break


@pytest.mark.parametrize(
    "leave",
    [
        left_by_break,
        left_by_return,
        left_by_exception,
        left_by_ctrl_c,
        left_by_closing,
        left_in_a_generator,
    ],
)
@pytest.mark.usefixtures("interrupts")
def test_leaving_a_loop_returns_its_messages(
    address: str, name: str, leave: Callable[[ringway.Consumer], None]
) -> None:
    """Messages return at once, including those fetched in advance, also if the loop has a name."""
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=30)
        queue.put_many(JOBS)
        loop = queue.consume(idle=0.3, prefetch=2)
        leave(loop)
        assert figures(queue) == (0, 3, 0)
        assert loop


def test_threads_share_a_loop(address: str, name: str) -> None:
    """A thread that continues does not acknowledge the message of another thread."""
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=30)
        queue.put_many([b"slow", b"fast"])
        loop, slow, is_over = queue.consume(idle=0.3), threading.Event(), threading.Event()

        def work() -> None:
            with suppress(Failed):
                for message in loop:
                    if message.payload == b"slow":
                        slow.set()
                        is_over.wait(10)
                        raise Failed

        thread = threading.Thread(target=work)
        thread.start()
        slow.wait(10)
        assert list(map(finished, loop)) == [b"fast"]
        assert figures(queue) == (1, 0, 1)
        is_over.set()
        thread.join()
        assert figures(queue) == (1, 1, 0)


@pytest.mark.usefixtures("interrupts")
def test_loops_that_wait_get_what_another_has_fetched(
    address: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first of four takes gets the whole backlog, and each job waits for the others."""
    monkeypatch.setattr("ringway.aio.intake.TAKE_SECONDS", 600)

    async def main() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name, wait_max=300)
            await queue.put_many([*"abcd"])
            loop, begun, have_all = queue.consume(prefetch=10), set(), asyncio.Event()

            async def work() -> None:
                async for message in loop:
                    begun.add(message.payload)
                    if len(begun) == 4:
                        have_all.set()
                        loop.stop()
                    await have_all.wait()
                    await message.ack()

            await asyncio.wait_for(asyncio.gather(*(work() for _ in range(4))), 60)
            assert await figures_async(queue) == (4, 0, 0)

    asyncio.run(main())


def test_prefetch_does_not_wait_for_acknowledgements(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue, done = client.declare(name, lease=6000), []
        queue.put_many(JOBS)
        for message in queue.consume(prefetch=3, idle=0):
            with message:
                done.append(message.payload)
                if len(done) == 3:
                    until(lambda: proxy.dropped > 0)
                    proxy.break_connections(drop_replies=False)
                proxy.drop_replies = len(done) < 3
        assert done == JOBS
        assert figures(queue) == (3, 0, 0)


def test_a_loop_raises_the_error_of_an_earlier_acknowledgement(address: str, name: str) -> None:
    with ringway.connect(address) as client, ringway.connect(address) as operator:
        queue = client.declare(name, lease=6000)
        queue.put_many(JOBS)
        loop = iter(queue.consume(prefetch=3, idle=0))
        with next(loop):
            operator.open(name).delete()
        with pytest.raises(ringway.NoSuchQueue):
            queue.stat()  # It follows the acknowledgement.
        with pytest.raises(ringway.LeaseLost):
            next(loop)


def test_stop_from_a_signal_finishes_the_message_in_hand(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many(JOBS)
        loop = queue.consume(prefetch=3)
        signal.signal(signal.SIGINT, lambda *_: loop.stop())
        done = []
        for message in loop:
            with message:
                signal.raise_signal(signal.SIGINT)
                done.append(message.payload)
        assert done == [b"1"]
        assert figures(queue) == (1, 2, 0)


@pytest.mark.usefixtures("interrupts")
def test_stop_ends_a_loop_that_waits(address: str, name: str) -> None:
    """The signal may arrive at any time, also just before a take is sent."""
    with ringway.connect(address) as client:
        queue = client.declare(name)
        main = threading.main_thread().ident
        for number in range(40):
            loop = queue.consume()
            signal.signal(signal.SIGINT, lambda *_, loop=loop: loop.stop())
            threading.Timer(number * 0.0002, signal.pthread_kill, (main, signal.SIGINT)).start()
            start = time.monotonic()
            assert list(loop) == []
            assert time.monotonic() - start < 5


def test_closing_ends_a_loop_that_waits_but_not_a_later_one(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        loop = queue.consume()
        (waiting := threading.Thread(target=list, args=(loop,))).start()
        until(lambda: queue.stat()["waiting_takes"])
        loop.close()
        waiting.join()
        queue.put("job")
        assert next(iter(loop)).payload == b"job"


def test_a_message_of_a_deleted_queue_is_not_said_to_come_again(
    address: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ringway.connect(address) as client:
        (queue := client.declare(name)).put("job")
        for _ in queue.consume():
            queue.delete()
            break
    assert "was not settled and is gone with its queue" in caplog.text


def test_the_end_of_the_interpreter(address: str, name: str) -> None:
    """A program that ends within the body of a loop returns its message."""
    program = f"""
import ringway, sys
queue = ringway.connect({address!r}).open({name!r})
loop = queue.consume()
for message in loop:
    {{}}
"""
    with ringway.connect(address) as client:
        queue = client.declare(name, lease=30)
        queue.put(b"x")
        for end in ("sys.exit()", "1 / 0", "break"):
            command = [sys.executable, "-c", program.format(end)]
            subprocess.run(command, stderr=subprocess.DEVNULL, timeout=20)
            assert figures(queue) == (0, 1, 0), end


async def yielded_async(loop: Any) -> AsyncIterator[Any]:
    async for message in loop:
        yield message


@pytest.mark.parametrize("wrap", [lambda loop: loop, yielded_async], ids=["plain", "generator"])
def test_with_asyncio(address: str, name: str, wrap: Callable[[Any], Any]) -> None:
    """An exception, a cancellation and a continued loop behave as with threads."""

    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue, work = await client.declare(name, lease=30), Work()
            await queue.put_many(JOBS)
            loop = queue.consume(idle=0.3)

            async def sleep() -> None:
                async for _ in wrap(loop):
                    await asyncio.sleep(60)

            sleeper = asyncio.create_task(sleep())
            while (await queue.stat())["leased"] == 0:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            sleeper.cancel()
            await asyncio.wait([sleeper])
            await asyncio.sleep(0.01)  # an asynchronous generator is closed by the event loop
            assert await figures_async(queue) == (0, 3, 0)
            while True:
                try:
                    async for message in wrap(loop):
                        work(message)
                        await message.ack()
                    break
                except Failed:
                    await asyncio.sleep(0.01)
            assert sorted(work.done) == JOBS
            assert await figures_async(queue) == (3, 0, 0)

    asyncio.run(run())


def test_resumed_by_hand_with_asyncio(address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue, work = await client.declare(name, lease=1.5), Work()
            await queue.put_many(JOBS)
            loop = queue.consume(idle=3)
            with suppress(StopAsyncIteration):
                while True:
                    message = await anext(loop)
                    with suppress(Failed):
                        work(message)
                        await message.ack()
            assert sorted(work.done) == JOBS
            assert await figures_async(queue) == (3, 0, 0)

    asyncio.run(run())


def figures(queue: ringway.Queue) -> tuple[int, int, int]:
    """How many messages were acknowledged, are ready, and are leased."""
    stat = queue.stat()
    return stat["acks"], stat["ready"] + stat["delayed"], stat["leased"]


async def figures_async(queue: ringway.aio.Queue) -> tuple[int, int, int]:
    stat = await queue.stat()
    return stat["acks"], stat["ready"] + stat["delayed"], stat["leased"]


def test_a_blocking_client_is_closed_inside_a_coroutine(address: str) -> None:
    async def use() -> ringway.Client:
        with ringway.connect(address) as client:
            client.ping()
        return client

    with pytest.raises(ringway.ClientClosed):
        asyncio.run(use()).ping()
