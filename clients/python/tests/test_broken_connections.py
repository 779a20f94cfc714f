"""Broken connections, restarts of the server, and cancelled calls."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from server import Proxy, serving, until

import ringway

UNKNOWN = ringway.Fate.UNKNOWN


def test_nothing_is_lost_and_nothing_is_there_twice(proxy: Proxy, one_port: str, name: str) -> None:
    """Four threads put over one connection that breaks repeatedly, after replies were lost."""
    with ringway.connect(proxy.address, timeout=30) as client:
        queue = client.declare(name, dedup=600)
        acknowledged: list[bytes] = []

        def put(worker: int) -> None:
            for number in range(100):
                payload = f"{worker}/{number}".encode()
                queue.put(payload)
                acknowledged.append(payload)

        workers = [threading.Thread(target=put, args=(worker,)) for worker in range(4)]
        for worker in workers:
            worker.start()
        for progress in range(0, 400, 40):
            until(lambda: len(acknowledged) >= progress, pause=0.001)  # noqa: B023
            proxy.drop_replies = True
            time.sleep(0.02)
            proxy.drop_replies = False
            proxy.break_connections()
        for worker in workers:
            worker.join()
        assert len(acknowledged) == 400
        assert proxy.connections >= 10
    with ringway.connect(one_port) as client:
        stored = [message.payload for message in client.open(name).take(1000)]
    assert sorted(stored) == sorted(acknowledged)


def test_a_put_that_cannot_be_repeated_says_so(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue = client.declare(name)
        queue.put(b"x")
        proxy.drop_replies = True
        threading.Timer(0.2, proxy.break_connections).start()
        with pytest.raises(ringway.ConnectionLost) as lost:
            queue.put(b"y")
        assert lost.value.fate is UNKNOWN
        proxy.drop_replies = False
        assert queue.stat()["ready"] == 2


def test_a_take_that_waits_goes_on(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue = client.declare(name)
        threading.Timer(0.2, proxy.break_connections).start()
        threading.Timer(0.6, queue.put, (b"x",)).start()
        [message] = queue.take(wait=10)
        message.ack()


def test_acknowledging_again_is_no_loss(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue = client.declare(name)
        queue.put(b"x")
        [message] = queue.take()
        proxy.drop_replies = True
        threading.Timer(0.2, proxy.break_connections, (False,)).start()
        message.ack()
        assert queue.stat()["acks"] == 1


def test_subscriptions_are_restored(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address) as client:
        queue = client.declare(name)
        queue.put_many([b"1", b"2"])
        with queue.subscribe() as messages:
            first = next(messages)
            next(messages).ack()
            proxy.break_connections()
            again = next(messages)
            assert first.lost
            assert (again.payload, again.deliveries) == (b"1", 2)
            with pytest.raises(ringway.LeaseLost):
                first.ack()
            again.ack()


def test_a_server_that_starts_again(tmp_path: Path, name: str) -> None:
    """The server loses its queues in a restart, and a worker's loop continues with new ones."""
    with serving(tmp_path) as address:
        client = ringway.connect(address, timeout=20)
        queue = client.declare(name, lease=7)
        audit = queue.group("audit")
        queue.put(b"before")
        loop = queue.consume()
        assert next(loop).payload == b"before"
    time.sleep(0.2)
    with serving(tmp_path, port=int(address.split(":")[1])):
        threading.Timer(0.3, queue.put, (b"after",)).start()
        assert next(loop).payload == b"after"
        assert queue.describe().options.lease == 7
        assert [message.payload for message in audit.take(wait=5)] == [b"after"]
        loop.close()
        client.close()


def test_a_put_that_ends_just_before_its_client_succeeds(
    address: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ringway.connect(address) as client, ringway.connect(address) as other:
        queue = client.declare(name)
        queue.put(b"first")
        loop = client.carrier._run().loop
        tell = loop.tell

        def tell_and_stall(call: Any) -> bool:
            monkeypatch.undo()
            tell(call)
            until(lambda: other.open(name).stat()["ready"] == 2)
            client.close()
            return not loop.has_ended

        monkeypatch.setattr(loop, "tell", tell_and_stall)
        assert queue.put(b"second").runs[0].first_sequence == 1


def test_a_server_that_hangs(proxy: Proxy) -> None:
    """A connection without data is given up, and another one is made."""
    with ringway.connect(proxy.address, heartbeat=0.2, connect_timeout=0.5) as client:
        client.ping()
        proxy.drop_replies = True
        threading.Timer(0.9, setattr, (proxy, "drop_replies", False)).start()
        client.ping()
        assert proxy.connections > 1


def test_states_and_idle_connections(proxy: Proxy) -> None:
    states: list[str] = []
    client = ringway.connect(proxy.address, idle=0.5)
    client.watch(lambda state: states.append(state.value))
    assert client.state is ringway.State.IDLE
    client.ping()
    time.sleep(1.2)
    assert client.state is ringway.State.IDLE
    client.ping()
    client.close()
    again = ["connecting", "ready"]
    assert states == [*again, "idle", *again, "draining", "closed"]
    with pytest.raises(ringway.ClientClosed):
        client.ping()


def test_closing_flushes(address: str, name: str) -> None:
    async def put_and_close() -> None:
        client = ringway.aio.connect(address)
        queue = await client.declare(name)
        await queue.put(b"x")
        taking = asyncio.create_task((await client.declare(f"{name}-empty")).take(wait=30))
        puts = [asyncio.create_task(queue.put(b"x")) for _ in range(500)]
        await asyncio.sleep(0)
        listening = asyncio.create_task((await client.declare(f"{name}-push")).subscribe())
        await asyncio.sleep(0)
        start = time.monotonic()
        await client.close()
        assert time.monotonic() - start < 9, "nothing was left to wait for"
        await asyncio.gather(listening, return_exceptions=True)
        assert len(await asyncio.gather(*puts)) == 500
        with pytest.raises(ringway.ClientClosed):
            await taking

    asyncio.run(put_and_close())
    with ringway.connect(address) as client:
        assert client.open(name).stat()["ready"] == 501


def test_a_cancelled_take_loses_nothing(address: str, name: str) -> None:
    async def cancel() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name)
            for acknowledged in (False, True):
                for _ in range(20):
                    taking = asyncio.create_task(queue.take(wait=5, acknowledged=acknowledged))
                    await asyncio.sleep(0.001)
                    put = asyncio.create_task(queue.put(b"x"))
                    await asyncio.sleep(0)
                    taking.cancel()
                    await put
                    [message] = await queue.take(wait=5, acknowledged=acknowledged)
                    await message.ack()

    asyncio.run(cancel())
