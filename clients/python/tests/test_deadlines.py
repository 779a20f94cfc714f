"""All timeouts hold, whatever the network and the server do."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from operating import finished
from server import Proxy, Server, freeze, serving, until

import ringway

SECONDS = 1.0
LATEST = SECONDS + 4
"""How much longer a call may take, with the time for a reply, and on a busy host."""

CALLS: dict[str, Callable[[Any, Any, Any], Any]] = {
    "put": lambda client, queue, pushed: queue.put(b"x", timeout=SECONDS),
    "put large": lambda client, queue, pushed: queue.put(bytes(1 << 20), timeout=SECONDS),
    "put_many": lambda client, queue, pushed: queue.put_many([b"x"], timeout=SECONDS),
    "take": lambda client, queue, pushed: queue.take(timeout=SECONDS),
    "take that waits": lambda client, queue, pushed: queue.take(wait=30, timeout=SECONDS),
    "request": lambda client, queue, pushed: queue.request(b"x", timeout=SECONDS),
    "publish": lambda client, queue, pushed: client.publish("x", b"x", timeout=SECONDS),
    "ping": lambda client, queue, pushed: client.ping(SECONDS),
    "echo": lambda client, queue, pushed: client.echo(b"x", SECONDS),
    "next": lambda client, queue, pushed: pushed.next(SECONDS),
    "consume": lambda client, queue, pushed: queue.consume(idle=SECONDS).__next__(),
}
"""Calls with a timeout of their own."""
OTHERS: dict[str, Callable[[Any, Any, Any], Any]] = {
    "stat": lambda client, queue, pushed: queue.stat(),
    "declare": lambda client, queue, pushed: client.declare("another"),
    "group": lambda client, queue, pushed: queue.group("audit"),
    "subscribe": lambda client, queue, pushed: queue.subscribe(),
    "browse": lambda client, queue, pushed: list(queue.browse()),
}
"""Calls with the timeout of the client."""


def refuses(proxy: Proxy, _: int) -> None:
    proxy.close()


def drops_replies(proxy: Proxy, _: int) -> None:
    proxy.drop_replies = True


def stands_still(_: Proxy, server: int) -> None:
    freeze(server)


def does_not_answer_connections(proxy: Proxy, _: int) -> None:
    """A listener whose backlog is full drops packets, as a firewall does."""
    port = int(proxy.address.split(":")[1])
    proxy.close()
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("127.0.0.1", port))
    listener.listen(0)
    proxy.kept = [listener]
    for _ in range(4):
        caller = socket.socket()
        caller.setblocking(False)
        caller.connect_ex(("127.0.0.1", port))
        proxy.kept.append(caller)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[tuple[Proxy, int]]:
    """A proxy to a server that a test may stop, and the server's process."""
    with Server(tmp_path) as server, closing(Proxy(server.address)) as proxy:
        yield proxy, server.pid


@pytest.mark.parametrize(
    "fail",
    [refuses, drops_replies, stands_still, does_not_answer_connections],
    ids=lambda f: f.__name__,
)
def test_blocking(servers: tuple[Proxy, int], fail: Callable[[Proxy, int], None]) -> None:
    proxy, process = servers
    client = ringway.connect(proxy.address, timeout=SECONDS)
    queue = client.declare("jobs")
    pushed = client.declare("pushed").subscribe()
    fail(proxy, process)

    def seconds(call: Callable[[Any, Any, Any], Any]) -> float:
        start = time.monotonic()
        with suppress(ringway.RingwayError, StopIteration):
            call(client, queue, pushed)
        return time.monotonic() - start

    calls = CALLS | OTHERS
    with ThreadPoolExecutor(len(calls)) as threads:
        took = dict(zip(calls, threads.map(seconds, calls.values()), strict=True))
    assert {name: time for name, time in took.items() if time > LATEST} == {}
    start = time.monotonic()
    client.close(SECONDS)
    assert time.monotonic() - start < LATEST


@pytest.mark.parametrize(
    "fail",
    [refuses, drops_replies, stands_still, does_not_answer_connections],
    ids=lambda f: f.__name__,
)
def test_with_asyncio(servers: tuple[Proxy, int], fail: Callable[[Proxy, int], None]) -> None:
    proxy, process = servers

    async def run() -> None:
        client = ringway.aio.connect(proxy.address, timeout=SECONDS)
        queue = await client.declare("jobs")
        pushed = await (await client.declare("pushed")).subscribe()
        fail(proxy, process)
        calls = {**CALLS, "consume": lambda *_: queue.consume(idle=SECONDS).__anext__()}
        calls |= {name: call for name, call in OTHERS.items() if name != "browse"}
        took = {}

        async def measure(name: str) -> None:
            start = time.monotonic()
            with suppress(ringway.RingwayError, StopAsyncIteration):
                await calls[name](client, queue, pushed)
            took[name] = time.monotonic() - start

        await asyncio.gather(*map(measure, calls))
        assert {name: time for name, time in took.items() if time > LATEST} == {}
        start = time.monotonic()
        await client.close(SECONDS)
        assert time.monotonic() - start < LATEST

    asyncio.run(run())


def test_a_loop_outlives_a_short_absence(tmp_path: Path) -> None:
    """A loop continues if the server returns within its idle time."""
    with serving(tmp_path) as address:
        client = ringway.connect(address)
        queue = client.declare("jobs")
        queue.put(b"before")
        found: list[bytes] = []
        worker = threading.Thread(target=lambda: found.extend(map(finished, queue.consume(idle=3))))
        worker.start()
        until(lambda: found)
    time.sleep(0.5)
    with serving(tmp_path, port=int(address.split(":")[1])):
        time.sleep(0.5)
        queue.put(b"after")
        worker.join(10)
        assert found == [b"before", b"after"]
        client.close()


def test_a_request_may_wait_for_ever(address: str, name: str) -> None:
    with ringway.connect(address, timeout=float("inf")) as client:
        queue = client.declare(name)

        def answer() -> None:
            queue.take(wait=10)[0].reply(b"answer")

        worker = threading.Thread(target=answer)
        worker.start()
        assert queue.request(b"question") == b"answer"
        worker.join()
