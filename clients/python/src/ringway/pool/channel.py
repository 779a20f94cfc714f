"""The requests, timers and coroutines of a pool, which all end with it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from math import inf
from time import monotonic
from typing import Any, TypeVar

from ringway.core.requests import Request
from ringway.core.ticket import Callback, Timer
from ringway.core.waits import Future
from ringway.network.engine import Engine
from ringway.reactor.futures import Task

T = TypeVar("T")
log = logging.getLogger("ringway")
COMPLAINT_SECONDS = 30
"""A warning about the same trouble is logged at most this often."""


class Channel:
    """Belongs to the loop of the engine."""

    def __init__(self, engine: Engine, name: str) -> None:
        self.engine = engine
        self.loop = engine.loop
        self.is_closed = False
        self._name = name
        self._tasks: set[Task[Any]] = set()
        self._complaints: dict[str, float] = {}

    def send(
        self,
        request: Request[T],
        timeout: float,
        answered: Callable[[T], None] | None = None,
        failed: Callable[[Exception], None] | None = None,
    ) -> None:
        """Sends a request, also again after a lost connection. No call follows :meth:`close`."""
        self.engine.start(request, timeout, Callback(answered, failed, lambda: self.is_closed))

    async def ask(self, request: Request[T], timeout: float) -> T:
        """Like :meth:`send`, and waits for the reply."""
        reply: Any = self.loop.create_future()
        self.engine.start(request, timeout, reply)
        value: T = await reply
        return value

    def later(self, seconds: float, call: Callable[..., object], *arguments: Any) -> Timer:
        """Calls a function after a time, unless the pool has ended."""
        return self.loop.call_later(seconds, lambda: self.is_closed or call(*arguments))

    async def sleep(self, seconds: float) -> None:
        """Waits."""
        over = self.loop.create_future()
        self.later(seconds, wake, over)
        await over

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine, which may only wait for the futures of this loop. It is no task of
        asyncio, since the pool has to drain after a program has cancelled all of those."""
        if self.is_closed:
            return work.close()
        Task(self.loop.call_soon, work, self._tasks)

    def complain(self, trouble: str, cause: object) -> None:
        """Logs a warning, or at the level debug if this trouble was logged recently."""
        level = logging.DEBUG
        if monotonic() - self._complaints.get(trouble, -inf) >= COMPLAINT_SECONDS:
            level, self._complaints[trouble] = logging.WARNING, monotonic()
        log.log(level, "the pool of %s %s: %s", self._name, trouble, cause)

    def close(self) -> None:
        """Cancels the coroutines, and ends their waits in the server."""
        self.is_closed = True
        for task in list(self._tasks):
            task.cancel()
        self.engine.note_departure()


def wake(future: Future[Any]) -> None:
    """Ends a wait, unless it has ended."""
    if not future.done():
        future.set_result(None)
