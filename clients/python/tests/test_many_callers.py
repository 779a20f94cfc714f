"""Many callers of one client: threads, tasks, and requests with answers."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import ringway


def test_threads_share_a_connection(address: str, name: str) -> None:
    with ringway.connect(address) as client, ThreadPoolExecutor(16) as threads:
        queue = client.declare(name)

        def work(number: int) -> bytes:
            queue.put(str(number).encode())
            [message] = queue.take(wait=10)
            message.ack()
            return message.payload

        payloads = set(threads.map(work, range(200)))
        assert payloads == {str(number).encode() for number in range(200)}
        assert len(client.carrier.engine.endpoints()) <= 2


def test_more_takes_wait_than_a_connection_has_room_for(address: str, name: str) -> None:
    """Other requests succeed while many takes wait."""

    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name)
            takes = [asyncio.create_task(queue.take(wait=20)) for _ in range(1500)]
            await asyncio.sleep(0.1)
            for _ in range(2):
                await queue.put_many([b"x"] * 750)
            taken = await asyncio.gather(*takes)
            assert sum(map(len, taken)) == 1500

    asyncio.run(run())


def test_request_and_reply(address: str, name: str) -> None:
    with ringway.connect(address) as client, ThreadPoolExecutor(8) as threads:
        prices = client.declare(name)
        loop = prices.consume()

        def answer() -> None:
            for request in loop:
                request.reply(request.payload * 2)

        worker = threading.Thread(target=answer)
        worker.start()
        asked = [str(number).encode() for number in range(50)]
        assert list(threads.map(prices.request, asked)) == [text * 2 for text in asked]
        loop.stop()
        worker.join(timeout=10)
        assert not worker.is_alive()
        with pytest.raises(ringway.DeadlineExceeded):
            prices.request(b"no worker", timeout=0.1)
        time.sleep(0.2)
        assert prices.take() == [], "a request lives as long as its asker waits"


def test_request_and_reply_with_asyncio(address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            prices = await client.declare(name)

            async def answer() -> None:
                async for request in prices.consume(idle=1):
                    await request.reply(request.payload + b"!")

            worker = asyncio.create_task(answer())
            answers = await asyncio.gather(*(prices.request(b"7") for _ in range(20)))
            assert answers == [b"7!"] * 20
            await worker

    asyncio.run(run())


@pytest.mark.usefixtures("interrupts")
def test_ctrl_c_loses_nothing(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        # The kernel sends signals to the main thread, and interrupts its wait.
        main = threading.main_thread().ident
        threading.Timer(0.2, signal.pthread_kill, (main, signal.SIGINT)).start()
        with pytest.raises(KeyboardInterrupt):
            queue.take(wait=30)
        queue.put(b"x")
        [message] = queue.take(wait=5)
        message.ack()


def test_a_client_that_is_dropped_ends_its_thread(address: str) -> None:
    before = threading.active_count()
    client = ringway.connect(address)
    client.ping()
    assert threading.active_count() == before + 1
    del client
    assert threading.active_count() == before


@pytest.mark.parametrize("way", ["next", "iterate", "consume"])
def test_threads_that_wait_share_the_messages_of_one_delivery(
    address: str, name: str, way: str
) -> None:
    with ringway.connect(address) as client, ThreadPoolExecutor(4) as threads:
        queue = client.declare(name)
        pushed = None if way == "consume" else queue.subscribe(credit=4)
        loop = queue.consume(prefetch=4)

        def one() -> list[bytes]:
            if pushed:
                return [next(pushed).payload]
            for message in loop:
                message.ack()
                return [message.payload]
            return []

        def rest() -> list[bytes]:
            assert pushed
            return [message.payload for message in pushed.next(wait=50)]

        waiting = []
        for work in [one, rest] if way == "next" else [one] * 4:
            waiting.append(threads.submit(work))
            time.sleep(0.1)  # they usually wait in this order; the test holds for any order
        queue.put_many([b"0", b"1", b"2", b"3"])
        try:
            first = waiting[-1].result(timeout=30)
            if len(first) == 4:  # `rest` was first, so `one` still waits
                return
            found = first + [payload for it in waiting[:-1] for payload in it.result(timeout=30)]
            assert sorted(found) == [b"0", b"1", b"2", b"3"]
        finally:
            client.close()


def test_tasks_that_wait_share_the_messages_of_one_push(address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name)
            pushed = await queue.subscribe(credit=4)
            waiting = asyncio.gather(*(anext(pushed) for _ in range(4)))
            await queue.put_many([b"0", b"1", b"2", b"3"])
            messages = await asyncio.wait_for(waiting, 30)
            assert sorted(message.payload for message in messages) == [b"0", b"1", b"2", b"3"]

    asyncio.run(run())


def test_many_threads_wait_for_several_messages_each(address: str, name: str) -> None:
    with ringway.connect(address) as client, ThreadPoolExecutor(64) as threads:
        queue = client.declare(name)
        assert not any(list(threads.map(lambda _: queue.take(10, wait=0.5), range(64))))
        takes = [threads.submit(queue.take, 10, wait=30) for _ in range(64)]
        queue.put_many([b"x"] * 640)
        assert all(take.result() for take in takes)
