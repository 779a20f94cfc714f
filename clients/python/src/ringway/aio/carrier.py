"""Passes requests to the engine and waits for the replies: the asyncio version."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from ringway.core.deadline import Deadline, Timeout
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Waiter
from ringway.engine import Engine
from ringway.errors import unpicklable
from ringway.settings import Settings

T = TypeVar("T")


class Carrier:
    """Runs the engine in the event loop in which it is first used."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._engine: Engine | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0

    def __getstate__(self) -> dict[str, Any]:
        if self._engine or self._settings.tls:
            raise unpicklable()
        return vars(self)

    @property
    def engine(self) -> Engine:
        """The engine, which is created when it is first needed."""
        if self._engine is None:
            self._loop = asyncio.get_running_loop()
            self._engine = Engine(self._settings, self._loop)
            self._thread = threading.get_ident()
        return self._engine

    def pinned(self) -> Carrier:
        """The carrier for an object that belongs to the connections of this process."""
        return self

    def check(self) -> None:
        """Does nothing: only the blocking client continues in a forked child."""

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
        if request.wait:
            waiter.add_done_callback(self._note_if_cancelled)
        self.engine.start(request, deadline, waiter)
        return waiter

    def put_like(self, like: Request[Placed], body: bytes) -> Placed | None:
        """Sends nothing: only the blocking client has a shortcut for a loop of puts."""
        return None

    async def wait(self, begin: Callable[[Waiter], None], undo: Callable[[Any], None]) -> Any:
        """Calls ``begin`` and waits for the result. ``undo`` gets a result that came after a
        cancellation."""
        waiter: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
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
        await self.engine.close(timeout)

    def _note_if_cancelled(self, waiter: asyncio.Future[Any]) -> None:
        if waiter.cancelled():
            self.engine.note_departure()
