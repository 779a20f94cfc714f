"""Futures and tasks for the coroutines that connect. They behave like those of asyncio."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Generic, TypeVar

T = TypeVar("T")
CallSoon = Callable[..., object]
log = logging.getLogger("ringway")


class Cancelled(BaseException):
    """Raised in a task at the place where it waits."""


class Future(Generic[T]):
    """Implements :class:`ringway.core.waits.Future`."""

    def __init__(self, call_soon: CallSoon) -> None:
        self._call_soon = call_soon
        self._outcome: tuple[Any, BaseException | None] | None = None
        self._callbacks: list[Callable[[Any], object]] = []

    def __await__(self) -> Generator[Any, None, T]:
        if self._outcome is None:
            yield self
        return self.result()

    def done(self) -> bool:
        """Whether it has a result or an error, or was cancelled."""
        return self._outcome is not None

    def cancelled(self) -> bool:
        """Whether it was cancelled."""
        return isinstance(self.exception(), Cancelled)

    def cancel(self) -> bool:
        """Cancels it. Returns False if it was done."""
        return self._end(None, Cancelled())

    def result(self) -> T:
        """Returns its result, or raises its error."""
        assert self._outcome, "only a future that is done is asked"
        if self._outcome[1]:
            raise self._outcome[1]
        result: T = self._outcome[0]
        return result

    def exception(self) -> BaseException | None:
        """Its error."""
        return self._outcome[1] if self._outcome else None

    def set_result(self, result: T, /) -> None:
        """Completes it, unless it is done."""
        self._end(result, None)

    def set_exception(self, error: BaseException, /) -> None:
        """Lets it fail, unless it is done."""
        self._end(None, error)

    def add_done_callback(self, call: Callable[[Any], object], /) -> None:
        """Lets the loop call a function with this future when it is done."""
        if self._outcome:
            self._call_soon(call, self)
        else:
            self._callbacks.append(call)

    def remove_done_callback(self, call: Callable[[Any], object], /) -> None:
        """Undoes :meth:`add_done_callback`."""
        self._callbacks = [other for other in self._callbacks if other != call]

    def _end(self, result: object, error: BaseException | None) -> bool:
        if self._outcome:
            return False
        self._outcome = result, error
        callbacks, self._callbacks = self._callbacks, []
        for call in callbacks:
            self._call_soon(call, self)
        return True


class Task(Future[T]):
    """Runs a coroutine, which may only wait for these futures or those of asyncio. It is in
    ``running`` until it ends."""

    def __init__(
        self, call_soon: CallSoon, work: Coroutine[Any, Any, T], running: set[Task[Any]]
    ) -> None:
        super().__init__(call_soon)
        self._running = running
        running.add(self)
        self._work = work
        self._awaited: Future[Any] | None = None
        self._must_cancel = False
        call_soon(self._step, None)

    def cancel(self) -> bool:
        """Raises :class:`Cancelled` in the coroutine. Returns False if it has ended."""
        if self.done():
            return False
        if not (self._awaited and self._awaited.cancel()):
            self._must_cancel = True
        return True

    def _step(self, ended: Future[Any] | None) -> None:
        must_cancel = self._must_cancel or (ended is not None and ended.cancelled())
        self._must_cancel, self._awaited = False, None
        try:
            awaited = self._work.throw(Cancelled()) if must_cancel else self._work.send(None)
        except StopIteration as end:
            self._end(end.value, None)
        except (Exception, Cancelled) as error:
            if not self._callbacks and not isinstance(error, Cancelled | OSError):
                log.exception("a task of the client's connections failed")
            self._end(None, error)
        else:
            self._awaited = awaited
            awaited.add_done_callback(self._step)
            if self._must_cancel and awaited.cancel():
                self._must_cancel = False
            return
        self._running.remove(self)
