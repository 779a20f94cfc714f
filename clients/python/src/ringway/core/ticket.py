"""A request in progress, with the waiter for its result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from ringway.core.requests import Request


class Waiter(Protocol):
    """Receives a result: an asyncio future, a :class:`Sleeper`, or a :class:`Callback`."""

    def done(self) -> bool:
        """Whether no result is needed any more."""

    def set_result(self, result: Any, /) -> None:
        """Sets the result."""

    def set_exception(self, exception: Any, /) -> None:
        """Sets the error."""


class Timer(Protocol):
    """A scheduled call."""

    def cancel(self) -> None:
        """Cancels the call."""


class Lock(Protocol):
    """The lock on which a :class:`Sleeper` waits."""

    def acquire(self) -> bool:
        """Waits until it is free, and holds it."""

    def release(self) -> None:
        """Frees it, also from another thread."""


@dataclass(slots=True)
class Callback:
    """A waiter that calls a function with the first result or error."""

    answered: Callable[[Any], None] | None = None
    failed: Callable[[Exception], None] | None = None
    is_obsolete: Callable[[], bool] = bool
    """Returns True when the request does not have to be sent any more."""
    _is_called: bool = False

    def done(self) -> bool:
        """Whether no result is needed any more."""
        return self._is_called or self.is_obsolete()

    def set_result(self, result: Any, /) -> None:
        """Calls the function for the result."""
        self._is_called = True
        if self.answered:
            self.answered(result)

    def set_exception(self, exception: Any, /) -> None:
        """Calls the function for the error."""
        self._is_called = True
        if self.failed:
            self.failed(exception)


class Sleeper:
    """Passes one result from the engine to a thread, at a fraction of the cost of a future."""

    __slots__ = ("_outcome", "_pending", "is_abandoned")

    def __init__(self, pending: Lock) -> None:
        self.is_abandoned = False
        self._outcome: tuple[Any, Exception | None] | None = None
        self._pending = pending
        self._pending.acquire()

    def done(self) -> bool:
        """Whether no result is needed any more."""
        return self.is_abandoned or self._outcome is not None

    def has_failed(self) -> bool:
        """Whether it has an error."""
        return self._outcome is not None and self._outcome[1] is not None

    def set_result(self, result: Any, /) -> None:
        """Wakes the thread with a result."""
        self._set(result, None)

    def set_exception(self, exception: Any, /) -> None:
        """Wakes the thread with an error."""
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


@dataclass(slots=True, eq=False)
class Ticket:
    """A request and its waiter. ``first_sent`` is a time of the caller's clock, in seconds."""

    request: Request[Any]
    waiter: Waiter
    end: float = inf
    """The monotonic time of its deadline, if the endpoint is to set the timer."""
    timer: Timer | None = None
    first_sent: float | None = None
    sendings: int = 0
    """How often it was sent, without the times that are known to have had no effect."""
    is_fence: bool = False
    """Whether later requests wait for its reply."""
    is_withdrawn: bool = False
    """Whether the server was asked to end its wait."""

    def may_be_sent(self, now: float) -> bool:
        """Whether it can be sent without the risk of taking effect twice."""
        if self.first_sent is None or not self.sendings:
            return True
        return now - self.first_sent < self.request.repeat_for

    def answer(self, value: Any) -> None:
        """Ends the request with its result."""
        if self.timer:
            self.timer.cancel()
        self.waiter.set_result(value)

    def fail(self, error: Exception) -> None:
        """Ends the request with an error, if its result is still needed."""
        if self.timer:
            self.timer.cancel()
        if not self.waiter.done():
            self.waiter.set_exception(error)
