"""Passes requests to the engine and waits for the replies: the asyncio version."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from time import monotonic
from typing import Any, TypeVar

from ringway.core.deadline import Deadline, Timeout
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Waiter
from ringway.errors import RingwayError, unpicklable
from ringway.network.engine import Engine, State
from ringway.network.settings import Settings

T = TypeVar("T")


class Carrier:
    """Runs the engine in the event loop in which it is first used. Once that loop is closed, the
    next one gets a new engine."""

    _ELSEWHERE = "the client belongs to another event loop, which is open: connect in each loop"

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._engine: Engine | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._pinned: Carrier | None = None
        self._long_puts: set[asyncio.Future[None]] = set()

    def __getstate__(self) -> dict[str, Any]:
        if self._engine or self._settings.tls:
            raise unpicklable()
        return vars(self)

    @property
    def engine(self) -> Engine:
        """The engine, which is created when it is first needed."""
        if self._engine is None or asyncio._get_running_loop() is not self._loop:
            return self._engine_of_new_loop()
        return self._engine

    def pinned(self) -> Carrier:
        """The carrier for an object that belongs to the connections of this event loop."""
        if asyncio._get_running_loop() is not self._loop or not self._engine:
            self._engine_of_new_loop()
        return self._pinned or self

    def check(self) -> None:
        """Raises in another event loop than that of the engine, which would never wake a caller."""
        if self.engine.loop is not asyncio.get_running_loop():
            raise RingwayError(self._ELSEWHERE)

    async def call(self, request: Request[T], timeout: Timeout = None) -> T:
        """Sends a request and returns the value of its reply."""
        engine = self.engine
        deadline = engine.deadline(timeout)
        answer: T = await self.wait(
            partial(engine.start, request, deadline), partial(engine.unclaimed, request)
        )
        return answer

    def put(self, request: Request[Placed], deadline: Deadline) -> asyncio.Future[Placed]:
        """A faster :meth:`call` for a put, which has nothing to undo after a cancellation."""
        waiter: asyncio.Future[Placed] = asyncio.Future()
        if waiter.get_loop() is not self._loop:
            self.check()
        if request.wait:
            waiter.add_done_callback(self._note_if_cancelled)
        (self._engine or self.engine).start(request, deadline, waiter)
        return waiter

    def put_like(self, like: Request[Placed], body: bytes) -> Placed | None:
        """Sends nothing: only the blocking client has a shortcut for a loop of puts."""
        return None

    @contextmanager
    def long_put(self) -> Iterator[None]:
        """Surrounds a put that needs several requests, so that :meth:`close` lets it finish."""
        self.check()
        self._long_puts.add(ended := asyncio.Future[None]())
        try:
            yield
        finally:
            self._long_puts.discard(ended)
            if not ended.get_loop().is_closed():
                ended.set_result(None)

    async def wait(self, begin: Callable[[Waiter], None], undo: Callable[[Any], None]) -> Any:
        """Calls ``begin`` and waits for the result. ``undo`` gets a result that came after a
        cancellation."""
        waiter: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        if waiter.get_loop() is not self._loop:
            self.check()
        begin(waiter)
        try:
            return await waiter
        except asyncio.CancelledError:
            if not waiter.cancel() and not waiter.cancelled() and not waiter.exception():
                undo(waiter.result())
            self._note_if_cancelled(waiter)
            raise

    def tell(self, do: Callable[..., object], *arguments: Any) -> None:
        """Calls a function of the engine without waiting for its result."""
        if self._thread == threading.get_ident():
            do(*arguments)
        else:  # The garbage collector may run in any thread.
            self.tell_soon(do, *arguments)

    def tell_soon(self, do: Callable[..., object], *arguments: Any) -> None:
        """Like :meth:`tell`, from any thread or a signal handler."""
        if self._loop:
            self._loop.call_soon_threadsafe(do, *arguments)

    async def sleep(self, seconds: float) -> None:
        """Waits."""
        await asyncio.sleep(seconds)

    async def close(self, timeout: float) -> None:
        """Flushes and ends the connections."""
        if self.engine.state is not State.CLOSED:
            self.check()
            end = monotonic() + timeout
            if self._long_puts:  # Half of the time is left for returning messages.
                await asyncio.wait(self._long_puts, timeout=timeout / 2 if timeout < inf else None)
            await self.engine.close(end - monotonic())

    def _engine_of_new_loop(self) -> Engine:
        """Keeps the engine for a caller in another thread, and while its loop can still run."""
        old = self._engine
        if old and not (self._loop and self._loop.is_closed() and asyncio._get_running_loop()):
            return old
        self._loop, self._thread = asyncio.get_running_loop(), threading.get_ident()
        self._engine = Engine(self._settings, self._loop)
        self._long_puts = set()
        self._pinned = _Pinned(self)
        if old:
            self._engine.succeed(old)
        return self._engine

    def _note_if_cancelled(self, waiter: asyncio.Future[Any]) -> None:
        if waiter.cancelled():
            self.engine.note_departure()


class _Pinned(Carrier):
    """Stays with its engine, since a later one knows nothing of its subscriptions and calls."""

    _ELSEWHERE = (
        "messages, loops, subscriptions and calls stay with their event loop: make new ones"
    )

    def __init__(self, carrier: Carrier) -> None:
        vars(self).update(vars(carrier), _pinned=None)

    def _engine_of_new_loop(self) -> Engine:
        assert self._engine, "it was made for an engine"
        return self._engine
