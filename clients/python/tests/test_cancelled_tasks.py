"""Programs that cancel all tasks of their event loop, as ``asyncio.run`` does at its end."""

from __future__ import annotations

import asyncio
import os
import random
from math import inf
from pathlib import Path
from textwrap import dedent, indent

import pytest
from server import Server
from test_hosting import run_plain

import ringway


async def cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


BODIES = {
    "sleep": "began.set(); await asyncio.sleep(600)",
    "take": "began.set(); await (await client.declare(name + '.empty')).take(wait=600)",
    "consume": "async for _ in queue.consume(): began.set(); await asyncio.sleep(600)",
    "work": "await queue.work(handle, drain=600)",
}


@pytest.mark.parametrize("body", BODIES)
def test_a_client_closes_at_the_end_of_its_program(body: str, address: str, name: str) -> None:
    program = dedent("""
        import asyncio, logging, sys, ringway
        logging.getLogger("ringway").setLevel("ERROR")  # the cancelled job causes a warning
        name, began = sys.argv[1], asyncio.Event()

        async def handle(job):
            began.set()
            await asyncio.sleep(600)

        async def worker():
            client = ringway.aio.connect()
            try:
                queue = await client.declare(name, lease=600)
                await queue.put(b"job")
        {}
            finally:
                await client.close(timeout=600)
                print(client.state.value)

        async def main():
            task = asyncio.create_task(worker())
            await began.wait()

        asyncio.run(main())
    """).format(indent(BODIES[body], " " * 8))
    assert run_plain(address, name, program) == "closed"
    with ringway.connect(address) as client:
        assert [it.payload for it in client.open(name).take(wait=50)] == [b"job"]


def test_a_client_that_is_never_closed_leaves_no_task(address: str, name: str) -> None:
    program = """
        import asyncio, sys, ringway

        async def worker(queue):
            async for message in queue.consume():
                await message.ack()

        async def main():
            queue = await ringway.aio.connect().declare(sys.argv[1])
            task = asyncio.create_task(worker(queue))
            await queue.put(b"job")

        asyncio.run(main())
    """
    run_plain(address, name, dedent(program))


def test_a_pool_drains_while_it_prepares_a_job(address: str, name: str) -> None:
    """A large payload is read by a coroutine of the pool."""

    async def handle(_: ringway.Job) -> None:
        await asyncio.sleep(600)

    async def main() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name, lease=600)
            await queue.put(bytes(4 << 20))
            for iterations in range(0, 200, 10):
                work = queue.work(handle, stop=asyncio.Event(), drain=600)
                pool = asyncio.create_task(work)
                for _ in range(iterations + 1):
                    await asyncio.sleep(0.0001)
                await cancel_others()
                assert pool.cancelled()

    asyncio.run(main())


def test_a_client_continues_after_cancellations_at_any_time(tmp_path: Path) -> None:
    """They meet connections that are being made, in use or lost, also those to other shards."""
    chance = random.Random(int(os.environ.get("RINGWAY_SEED", "1")))

    async def main(server: Server) -> None:
        for round_ in range(12):
            client = ringway.aio.connect(server.address)
            names = [f"queue-{round_}-{number}" for number in range(4)]
            for _ in range(3):
                calls = [asyncio.create_task(client.declare(name)) for name in names]
                for _ in range(chance.randrange(30)):
                    await asyncio.sleep(chance.choice([0, 0, 0.0005]))
                await cancel_others()
                assert all(call.done() for call in calls)
                if chance.random() < 0.2:
                    server.restart()
            for name in names:
                queue = await client.declare(name)
                assert (await queue.stat())["ready"] == 0
            await cancel_others()
            await client.close(timeout=inf)

    with Server(tmp_path, f"--data={tmp_path}/data") as server:
        asyncio.run(main(server))


@pytest.mark.parametrize("way", ["subscribe", "work", "close"])
def test_a_subscription_that_is_cancelled_while_it_begins_costs_nothing(
    way: str, address: str, name: str
) -> None:
    """Neither the only delivery of a message, nor the connection that a put shares."""

    async def subscribe(queue: ringway.aio.Queue) -> None:
        async with await queue.subscribe():
            await asyncio.sleep(600)

    async def work(queue: ringway.aio.Queue) -> None:
        await queue.work(lambda _: None, stop=asyncio.Event())

    async def main() -> None:
        for iterations in range(100):
            async with ringway.aio.connect(address) as client:
                queue = await client.declare(name, deliveries_max=1)
                await queue.put(b"job")
                task = asyncio.create_task((work if way == "work" else subscribe)(queue))
                for _ in range(iterations):
                    await asyncio.sleep(0)
                if way == "close":
                    await client.close()
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                if way != "close":
                    await queue.put(b"job")
                    assert client.carrier.engine.losses == 0

    asyncio.run(main())
    with ringway.connect(address) as client:
        assert client.open(name).stat()["dead_lettered"] == 0
