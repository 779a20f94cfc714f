"""An asyncio client that meets more than one event loop, as in test suites and scripts."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest
from test_hosting import run_plain, stored

import ringway


def test_a_client_continues_in_the_next_loop_and_keeps_no_socket(address: str, name: str) -> None:
    program = """if True:
        import asyncio, gc, os, sys, ringway
        gc.disable()
        client = ringway.aio.connect()
        queue = asyncio.run(client.declare(sys.argv[1]))
        for number in range(50):
            asyncio.run(queue.put(b"job"))
        asyncio.run(client.close())
        print(len(os.listdir("/proc/self/fd")) < 20)
        try:
            asyncio.run(queue.put(b"late"))
        except ringway.ClientClosed:
            print("closed")
    """
    assert run_plain(address, name, program) == "True\nclosed"
    assert stored(address, name) == [b"job"] * 50


def test_what_belongs_to_a_closed_loop_says_so(address: str, name: str) -> None:
    program = """if True:
        import asyncio, sys, ringway
        queue = asyncio.run(ringway.aio.connect().declare(sys.argv[1], lease=600))

        async def first():
            await queue.put(b"job")
            pushed = await queue.subscribe()
            return pushed, await anext(pushed)

        async def second(pushed, message):
            for call in (message.ack, lambda: anext(pushed)):
                try:
                    await call()
                except ringway.RingwayError as error:
                    print("stay with their event loop" in str(error))
            print([it.payload for it in await queue.take(wait=50)])

        asyncio.run(second(*asyncio.run(first())))
    """
    assert run_plain(address, name, program) == "True\nTrue\n[b'job']"


def test_a_second_open_loop_gets_an_error(address: str, name: str) -> None:
    client = ringway.aio.connect(address)
    with closing(asyncio.new_event_loop()) as loop:
        queue = loop.run_until_complete(client.declare(name))
        for call in (lambda: queue.put(b"no"), queue.stat, queue.take, client.close):
            with pytest.raises(ringway.RingwayError, match="belongs to another event loop"):
                asyncio.run(call())
        loop.run_until_complete(queue.put(b"yes"))
        loop.run_until_complete(client.close())
    assert stored(address, name) == [b"yes"]


def test_the_tasks_of_an_async_unit_test_share_its_loop() -> None:
    program = """if True:
        import asyncio, ringway, ringway.testing
        app, lock, order = ringway.Tasks("unit"), asyncio.Lock(), []

        @app.task
        async def locked(number):
            order.append(number)
            async with lock:
                order.append(number)
            return number

        @app.task
        async def nested():
            return await (await locked.aput(3)).result()

        @app.task(retries=0)
        async def exits():
            raise SystemExit

        async def main():
            with ringway.testing.Pool():
                await lock.acquire()
                asyncio.get_running_loop().call_later(0.05, lock.release)
                jobs = [await locked.aput(1), await locked.aput(2), await nested.aput()]
                print(await asyncio.gather(*(it.result() for it in jobs)), order)
                print((await (await exits.aput()).wait()).state)
                job = await locked.aput(4)
                async with lock:
                    try:
                        await asyncio.wait_for(job.result(), 0.05)
                    except asyncio.TimeoutError:
                        print("late")
                print(await job.result())

        asyncio.run(main())
    """
    assert run_plain("", "", program) == "[1, 2, 3] [1, 1, 2, 2, 3, 3]\ndead\nlate\n4"
