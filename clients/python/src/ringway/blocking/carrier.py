"""Passes requests to the engine and waits for the replies: the blocking version.

The engine runs in a thread of its own, so that it can extend leases and keep connections while the
program works. Any thread may use a client.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from ringway.core.deadline import Deadline, Timeout
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Waiter
from ringway.engine import Engine
from ringway.errors import ClientClosed
from ringway.loan import Exchange, Loan
from ringway.settings import Settings

T = TypeVar("T")
EXIT_SECONDS = 5
"""How long a program that ends may wait for replies to its last requests."""


class Carrier:
    """Starts the engine's thread when it is first needed, and ends it with the client."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._lock = threading.RLock()  # a finalizer may take it again
        self._running: _Running | None = None
        self._closed = False

    @property
    def engine(self) -> Engine:
        """The engine, which is created when it is first needed."""
        return self._run().engine

    def call(self, request: Request[T], timeout: Timeout = None) -> T:
        """Sends a request and returns the value of its reply."""
        engine = self.engine
        deadline = engine.deadline(timeout)
        answer: T = self.wait(
            partial(engine.start, request, deadline), partial(engine.unclaimed, request)
        )
        return answer

    def put(self, request: Request[Placed], deadline: Deadline) -> Placed:
        """Like :meth:`call`, but within this thread if the engine lends the connection."""
        running = self._run()
        engine = running.engine
        loan = engine.loans.get(request.partition)
        # A put must not overtake requests that are still on their way to the engine.
        if running.told or loan is None or not loan.is_free():
            begin = partial(engine.lend_or_start, request, deadline)
            answer: Placed | Loan = self.wait(begin, lambda _: None)
            if isinstance(answer, Placed):
                return answer
            loan = answer
        waiter = _Waiter()
        exchange = Exchange(request, deadline, waiter, time.monotonic(), [])
        try:
            placed = loan.put(exchange)
            if placed is None and (exchange.sent_bytes() or exchange.is_in_doubt):
                with suppress(ClientClosed):  # closing has recalled the loan
                    self.tell(engine.recall)
                placed = waiter.result()
        except BaseException:  # also Ctrl-C: the put is not repeated after that
            waiter.is_abandoned = True
            raise
        return placed or self.call(request, deadline)

    def wait(self, begin: Callable[[Waiter], None], undo: Callable[[Any], None]) -> Any:
        """Calls ``begin`` and waits for the result. ``undo`` gets a result that came after a
        cancellation."""
        waiter = _Waiter()
        self.tell(_begin, begin, waiter)
        try:
            return waiter.result()
        except BaseException:
            if not waiter.has_failed():  # Ctrl-C, or any exception of a signal handler
                with suppress(ClientClosed):  # closing has ended the request
                    self.tell(waiter.abandon, undo)
            raise

    def tell(self, do: Callable[..., object], *arguments: Any) -> None:
        """Calls a function of the engine without waiting for its result."""
        running = self._run()
        running.told.append(partial(do, *arguments))
        running.wake()

    tell_soon = tell

    def sleep(self, seconds: float) -> None:
        """Waits."""
        time.sleep(seconds)

    def close(self, timeout: float) -> None:
        """Flushes and ends the connections."""
        if self._running:
            self._running.end(timeout)
        self._closed = True

    def _run(self) -> _Running:
        running = self._running
        if running is None or self._closed:
            with self._lock:
                if self._closed:
                    raise ClientClosed("the client was closed")
                if self._running is None:
                    self._running = _Running(self._settings)
                    # Also closes at the end of a program that does not close its client.
                    weakref.finalize(self, self._running.end, EXIT_SECONDS)
                running = self._running
        if running.process != os.getpid():
            raise ClientClosed("this client was used before the process forked: make one in each")
        return running


class _Running:
    """A thread with an event loop and the engine in it."""

    def __init__(self, settings: Settings) -> None:
        self.process = os.getpid()
        self.told: deque[Callable[[], object]] = deque()
        """Calls from other threads. Each stays here until it has returned."""
        self.loop = asyncio.SelectorEventLoop()
        self._bell, self._heard = socket.socketpair()
        self._bell.setblocking(False)
        self.loop.add_reader(self._heard, self._hear)
        self._thread = threading.Thread(target=self._run, name="ringway", daemon=True)
        self._thread.start()
        self.engine = asyncio.run_coroutine_threadsafe(self._begin(settings), self.loop).result()

    def _run(self) -> None:
        self.loop.run_forever()
        # Requests that other threads made at the last moment fail with ClientClosed.
        self.loop.remove_reader(self._heard)
        self._bell.close()
        self._heard.close()
        self.loop.call_soon(self._call_told)
        self.loop.run_until_complete(asyncio.sleep(0))

    async def _begin(self, settings: Settings) -> Engine:
        return Engine(settings)

    def wake(self) -> None:
        """Lets the thread make the calls in ``told``.

        ``call_soon_threadsafe`` would swallow every OSError, also a signal handler's TimeoutError.
        """
        try:
            self._bell.send(b"\0")
        except BlockingIOError:  # the thread has yet to hear earlier calls
            pass
        except OSError as error:
            if error.errno is None:
                raise
            raise ClientClosed("the client was closed") from error

    def _hear(self) -> None:
        self._heard.recv(4096)
        self._call_told()

    def _call_told(self) -> None:
        """Makes the calls that other threads have asked for, in their order."""
        for _ in range(len(self.told)):
            try:
                self.told[0]()
            except BaseException:
                self.loop.call_soon(self._call_told)
                raise
            finally:
                self.told.popleft()

    def end(self, timeout: float) -> None:
        """Closes the engine and ends the thread. Further calls do nothing."""
        if self.loop.is_closed() or self.process != os.getpid():
            return
        self.loop.call_soon_threadsafe(self._call_told)
        if threading.current_thread() is self._thread:
            # The last reference to the client was dropped in this thread, which must not block.
            closing = self.loop.create_task(self.engine.close(timeout))
            closing.add_done_callback(lambda _: self.loop.stop())
            return
        asyncio.run_coroutine_threadsafe(self.engine.close(timeout), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()


class _Waiter:
    """Passes one result from the engine to a thread, at a fraction of the cost of a future."""

    __slots__ = ("_outcome", "_pending", "is_abandoned")

    def __init__(self) -> None:
        self.is_abandoned = False
        self._outcome: tuple[Any, Exception | None] | None = None
        self._pending = threading.Lock()
        self._pending.acquire()

    def done(self) -> bool:
        return self.is_abandoned or self._outcome is not None

    def has_failed(self) -> bool:
        return self._outcome is not None and self._outcome[1] is not None

    def set_result(self, result: Any, /) -> None:
        self._set(result, None)

    def set_exception(self, exception: Any, /) -> None:
        self._set(None, exception)

    def result(self) -> Any:
        """Waits for the result. Only one call is allowed."""
        self._pending.acquire()
        assert self._outcome, "it is set before the lock is released"
        if self._outcome[1] is not None:
            raise self._outcome[1]
        return self._outcome[0]

    def abandon(self, undo: Callable[[Any], None]) -> None:
        """Notes that the caller has gone, and passes a result that has come to ``undo``."""
        self.is_abandoned = True
        if self._outcome and self._outcome[1] is None:
            undo(self._outcome[0])

    def _set(self, result: Any, error: Exception | None) -> None:
        if self._outcome is None:
            self._outcome = result, error
            self._pending.release()


def _begin(begin: Callable[[Waiter], None], waiter: Waiter) -> None:
    try:
        begin(waiter)
    except Exception as error:  # the caller would otherwise wait without end
        waiter.set_exception(error)
