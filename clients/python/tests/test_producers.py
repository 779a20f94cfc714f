"""Loops of puts on a lent connection, and puts of many tasks."""

from __future__ import annotations

import asyncio
import errno
import io
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from types import FrameType, SimpleNamespace
from typing import Any

import pytest
from server import Proxy, free_port, serving, until

import ringway
from ringway.blocking import carrier
from ringway.core import requests
from ringway.core.ticket import Callback, Sleeper
from ringway.network import endpoint, loan
from ringway.reactor.loop import Reactor


@pytest.fixture(autouse=True)
def long_loans(monkeypatch: pytest.MonkeyPatch) -> None:
    """A loan must not end merely because the host is busy."""
    monkeypatch.setattr(endpoint, "LOAN_SECONDS", 100)
    monkeypatch.setattr(loan, "LOAN_SECONDS", 100)


def is_lent(client: ringway.Client) -> bool:
    return any(one.is_free() for one in list(client.carrier.engine.loans.values()))


def borrow(client: ringway.Client, queue: ringway.Queue) -> None:
    """Puts empty messages until the connection is lent."""
    for _ in range(1000):
        queue.put(b"")
        if is_lent(client):
            return
    raise AssertionError("a loop of puts gets a loan")


def stored(queue: ringway.Queue) -> list[bytes]:
    return [message.payload for message in queue.browse() if message.payload]


def replace_calls(monkeypatch: pytest.MonkeyPatch, **calls: Callable[..., object]) -> None:
    """Replaces system calls, only for loans."""
    monkeypatch.setattr(loan, "os", SimpleNamespace(**vars(os) | calls))


@pytest.mark.usefixtures("direct")
def test_a_loop_of_puts_does_not_need_the_engine(address: str, name: str) -> None:
    with ringway.connect(address, heartbeat=100) as client:
        queues = [client.declare(f"{name}-{number}") for number in range(6)]
        for queue in queues * 2 * loan.LONE_PUTS:
            queue.put(b"")
        running, go_on = client.carrier._run(), threading.Event()
        until(lambda: not running.loop.told)
        running.loop.tell(lambda: running.loop.call_soon(go_on.wait))
        until(lambda: not running.loop.told)
        sequences = [queue.put(b"x").sequence for queue in queues]
        go_on.set()
        assert sequences == [[*queue.browse()][-1].sequence for queue in queues]


def test_a_put_does_not_overtake_a_request_without_a_wait(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        first = requests.put(queue.confirm(), [ringway.NewMessage(b"1").record()])
        borrow(client, queue)
        client.carrier.tell(time.sleep, 0.1)
        client.carrier.tell(client.carrier.engine.start, first, None, Callback())
        queue.put(b"2")
        assert stored(queue) == [b"1", b"2"]


def test_a_refusal_concerns_one_put(address: str, name: str) -> None:
    with ringway.connect(address) as client, ringway.connect(address) as other:
        queue = client.declare(name)
        borrow(client, queue)
        other.open(name).pause()
        with pytest.raises(ringway.Paused) as caught:
            queue.put(b"refused")
        assert caught.value.fate is ringway.Fate.REFUSED
        queue.resume()
        queue.put(b"x")
        assert (stored(queue), client.carrier.engine.losses) == ([b"x"], 0)


@pytest.mark.parametrize("dedup", [0, 600])
def test_a_lost_reply(proxy: Proxy, name: str, dedup: int) -> None:
    with ringway.connect(proxy.address) as client, ThreadPoolExecutor(1) as thread:
        queue = client.declare(name, dedup=dedup)
        borrow(client, queue)
        proxy.drop_replies = True
        put = thread.submit(queue.put, b"x")
        until(lambda: proxy.dropped)
        proxy.break_connections(drop_replies=False)
        if dedup:
            assert put.result().duplicate
        else:
            assert isinstance(put.exception(), ringway.ConnectionLost)
        assert stored(queue) == [b"x"]


@pytest.mark.parametrize(
    ("timeout", "heartbeat", "error"),
    [(0.2, 100, ringway.DeadlineExceeded), (100, 1, ringway.ConnectionLost)],
)
def test_a_silent_server(
    proxy: Proxy, name: str, timeout: float, heartbeat: float, error: type[ringway.RingwayError]
) -> None:
    with ringway.connect(proxy.address, heartbeat=heartbeat) as client:
        queue = client.declare(name)
        borrow(client, queue)
        proxy.drop_replies = True
        with pytest.raises(error) as caught:
            queue.put(b"x", timeout=timeout)
        assert caught.value.fate is ringway.Fate.UNKNOWN
        client.close(0)


def test_a_restart_between_two_puts_fails_none(tmp_path: Path) -> None:
    port = free_port()
    with ringway.connect(f"127.0.0.1:{port}") as client:
        with serving(tmp_path, port=port):
            queue = client.declare("jobs")
            borrow(client, queue)
        with serving(tmp_path, port=port):
            queue.put(b"x")
            assert stored(queue) == [b"x"]


def fail(*_: object) -> None:
    raise OSError(errno.EAGAIN, "planted by the test")


@pytest.mark.parametrize(
    "calls",
    [
        {"write": lambda socket, data: os.write(socket, data[:5])},
        {"read": lambda socket, _: os.read(socket, 5)},
        {"read": lambda socket, _: os.read(socket, 20)},
        {"write": fail},
        {"read": fail},
        {"dup": fail},
        {"pipe": fail},
    ],
)
def test_short_and_failed_system_calls(
    address: str, name: str, monkeypatch: pytest.MonkeyPatch, calls: dict[str, Any]
) -> None:
    replace_calls(monkeypatch, **calls)
    descriptors = len(os.listdir("/proc/self/fd"))
    payloads = [b"%d" % number for number in range(5 * loan.LONE_PUTS)]
    with ringway.connect(address) as client:
        queue = client.declare(name)
        for payload in payloads:
            queue.put(payload)
        assert (stored(queue), client.carrier.engine.losses) == (payloads, 0)
    assert len(os.listdir("/proc/self/fd")) <= descriptors


def test_a_recall_does_not_wait_forever(
    one_port: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ringway.connect(one_port) as client:
        queue = client.declare(name, dedup=600)
        borrow(client, queue)
        monkeypatch.setattr(loan, "RECALL_MILLISECONDS", 5)
        replace_calls(monkeypatch, read=lambda *_: queue.stat() and b"")
        assert queue.put(b"x").duplicate
        assert (stored(queue), client.carrier.engine.losses) == ([b"x"], 1)


def test_an_unused_loan_ends(address: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "LOAN_SECONDS", 0.3)
    with ringway.connect(address, heartbeat=1000, idle=1000) as client:
        borrow(client, client.declare(name))
        until(lambda: not is_lent(client))


def put_with_handler(queue: ringway.Queue, line: int, handler: Callable[[], object]) -> bool:
    """Calls ``handler`` before this line of a put, as a signal can. False if there is none."""
    lines = count()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and next(lines) == line:
            handler()
        return trace if frame.f_code.co_filename in (loan.__file__, carrier.__file__) else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        queue.put(b"outer")
    finally:
        sys.settrace(before)
    return next(lines) > line


@pytest.mark.parametrize("action", ["raise", "put", "close"])
def test_a_signal_handler_at_each_line(one_port: str, name: str, action: str) -> None:
    def handler() -> None:
        if action == "raise":
            raise KeyboardInterrupt
        queue.put(b"") if action == "put" else client.close()

    with ringway.connect(one_port) as observer:
        seen = observer.declare(name)
        for line in count():
            with ringway.connect(one_port) as client:
                queue = client.open(name)
                borrow(client, queue)
                try:
                    if not put_with_handler(queue, line, handler):
                        break
                    assert stored(seen) == [b"outer"]
                except ringway.ClientClosed as error:
                    assert (error.fate, stored(seen)) == (ringway.Fate.NOT_SENT, [])
                except KeyboardInterrupt:
                    sequence = queue.put(b"next").sequence
                    assert stored(seen) in ([b"next"], [b"outer", b"next"])
                    assert [*seen.browse()][-1].sequence == sequence
                assert action == "close" or client.carrier.engine.losses == 0
            seen.purge()
    assert line > 20


def test_threads_and_signals_recall_loans_at_any_time(one_port: str, name: str) -> None:
    main, stop = threading.get_ident(), threading.Event()

    def disturb() -> None:
        while not stop.wait(random.uniform(0, 0.01)):
            queue.stat() if random.getrandbits(1) else signal.pthread_kill(main, signal.SIGUSR1)

    with ringway.connect(one_port) as client, ThreadPoolExecutor(1) as thread:
        queue = client.declare(name)
        before = signal.signal(signal.SIGUSR1, lambda *_: queue.stat())
        disturbing = thread.submit(disturb)
        try:
            placed = [(queue.put(str(number)).sequence, number) for number in range(3000)]
        finally:
            stop.set()
            disturbing.result()
            signal.signal(signal.SIGUSR1, before)
        assert placed == [(one.sequence, int(one.payload)) for one in queue.browse()]
        assert client.carrier.engine.losses == 0


def test_headers_from_an_iterator_are_kept(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put([b"in ", b"pieces"], headers=iter([("a", "b")]))
        assert queue.take()[0].headers == {"a": b"b"}


def test_puts_of_tasks_are_cancelled_and_refused_one_by_one(address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name, messages_max=3)
            await queue.put(b"0")
            puts = [asyncio.create_task(queue.put(payload)) for payload in "1234"]
            await asyncio.sleep(0)
            puts[1].cancel()
            results = await asyncio.gather(*puts, return_exceptions=True)
            kinds = [type(result).__name__ for result in results]
            assert kinds == ["Placed", "CancelledError", "Placed", "QueueFull"]
            assert [one.payload async for one in queue.browse()] == [b"0", b"1", b"3"]

    asyncio.run(run())


@pytest.mark.parametrize("way", ["first", "large", "flow"])
def test_closing_waits_for_puts_that_need_several_requests(
    way: str, address: str, name: str
) -> None:
    async def main() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name)
            await client.flow(f"{name}-flow").define(f"[a]\nqueue = '{name}'")
            put = client.flow(f"{name}-flow").start if way == "flow" else queue.put
            payload = bytes(1 << 20 if way == "large" else 1)
            puts = [asyncio.create_task(put(payload)) for _ in range(3)]
            await asyncio.sleep(0)
        await asyncio.gather(*puts)

    asyncio.run(main())
    with ringway.connect(address) as client:
        until(lambda: client.open(name).stat()["ready"] == 3)


def test_closing_waits_for_the_large_put_of_another_thread(address: str, name: str) -> None:
    has_begun, is_closing = threading.Event(), threading.Event()

    def pieces() -> Iterator[bytes]:
        has_begun.set()
        is_closing.wait()
        yield from [bytes(60_000)] * 50

    with ringway.connect(address) as client, ThreadPoolExecutor(1) as threads:
        put = threads.submit(client.declare(name).put, pieces())
        has_begun.wait()
        is_closing.set()
        client.close(timeout=120)
        assert [run.outcome for run in put.result().runs] == ["stored"]


@pytest.mark.parametrize("size", [10, 200_000])
@pytest.mark.parametrize("method", ["put", "put_many", "call"])
def test_a_refused_put_does_not_leave_the_rest_of_its_source_to_the_next(
    method: str, size: int, address: str, name: str
) -> None:
    lines = [b"123456789\n"] * (size // 1000 + 1) if method == "put_many" else [bytes(size)]
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.pause("puts")
        put = (lambda it: queue.call(it).result()) if method == "call" else getattr(queue, method)
        file, spent = io.BytesIO(b"head" + b"".join(lines)), [(it for it in lines), iter(lines)]
        file.read(4)
        for source in (file, *spent):
            with pytest.raises(ringway.Paused):
                put(source)
        queue.resume()
        is_late = (method, size) == ("call", 10)
        for source in (*spent, file) if is_late else spent:
            with pytest.raises(ringway.InvalidArgument, match="already read from this iterator"):
                put(source)
        if is_late:
            file.seek(4)
        queue.put(file)
        assert [it.read() for it in queue.take(10)] == [b"".join(lines)]


def test_a_generator_may_reuse_its_buffer_and_its_headers(address: str, name: str) -> None:
    def messages() -> Iterator[Any]:
        buffer, headers = bytearray(1), {}
        for number in b"ab":
            buffer[0], headers["n"] = number, chr(number)
            yield buffer
            yield ringway.NewMessage("", headers=headers)

    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.bind(name)
        queue.put_many(messages())
        client.publish(name, messages())
        stored = [it.payload or it.headers["n"] for it in queue.take(10)]
        assert stored == [b"a", b"a", b"b", b"b"] * 2


def test_a_spent_batch_is_refused(address: str, name: str) -> None:
    app = ringway.Tasks(name, address=address)
    with ringway.connect(address) as client, closing(app):
        client.declare(name).pause("puts")
        jobs = (app.task(os.getpid).prepare() for _ in range(1))
        with pytest.raises(ringway.Paused):
            app.put_many(jobs)
        with pytest.raises(ringway.InvalidArgument, match="already read from this iterator"):
            app.put_many(jobs)
        with pytest.raises(ringway.InvalidArgument, match="nothing to publish"):
            client.publish(name, iter([]))


def test_puts_of_tasks_keep_their_own_deadlines(proxy: Proxy, name: str) -> None:
    async def run() -> None:
        async def put(timeout: float) -> None:
            began = time.monotonic()
            with pytest.raises(ringway.DeadlineExceeded):
                await queue.put(b"x", timeout=timeout)
            assert time.monotonic() - began > timeout - 0.01

        async with ringway.aio.connect(proxy.address) as client:
            queue = await client.declare(name)
            await queue.put(b"")
            proxy.drop_replies = True
            # More than the connection has room for, with timers that are set at once and later.
            await asyncio.gather(*map(put, [1, 0.1, 0.7] * 500))
            await put(0.6)

    asyncio.run(run())


@pytest.mark.parametrize("is_put", [True, False])
def test_the_timeout_of_a_signal_handler_reaches_the_program(
    address: str, name: str, is_put: bool
) -> None:
    raised: list[bool] = []
    watched = loan.Loan.put.__code__, Reactor.tell.__code__

    def late(_: int, frame: FrameType | None) -> None:
        # Python itself ignores exceptions in finalizers, so only those in a request count.
        if not raised and frame and frame.f_code in watched:
            raised.append(True)
            raise TimeoutError("mine")

    before = signal.signal(signal.SIGALRM, late)
    timer = signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        with ringway.connect(address) as client:
            queue = client.declare(name)
            for _ in range(10):
                raised.clear()
                with suppress(TimeoutError):
                    signal.setitimer(signal.ITIMER_REAL, 0.02, 0.001)
                    while not raised:
                        _result = queue.put(b"x") if is_put else queue.stat()
                    pytest.fail("the exception was swallowed")
                signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        signal.setitimer(signal.ITIMER_REAL, *timer)
        signal.signal(signal.SIGALRM, before)


def test_an_interrupted_take_returns_its_message(
    address: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = Sleeper.result

    def interrupted(waiter: Sleeper) -> None:
        result(waiter)
        raise TimeoutError("mine")

    with ringway.connect(address) as client:
        queue = client.declare(name, lease=600)
        queue.put(b"x")
        with monkeypatch.context() as patch, pytest.raises(TimeoutError, match="mine"):
            patch.setattr(Sleeper, "result", interrupted)
            queue.take()
        assert [one.payload for one in queue.take(wait=20)] == [b"x"]
