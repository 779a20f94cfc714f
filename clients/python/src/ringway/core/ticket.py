"""A request in progress, with the waiter for its result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from ringway.core.requests import Request


class Waiter(Protocol):
    """Receives a result: an asyncio future, a thread's future, or a :class:`Callback`."""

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
    is_fence: bool = False
    """Whether later requests wait for its reply."""

    def may_be_sent(self, now: float) -> bool:
        """Whether it can be sent without the risk of taking effect twice."""
        if self.first_sent is None:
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
