"""The items of a task that is a generator, on their way to its caller.

Each is a message of progress with its number, a space and its JSON. The result is their count. So
a caller notices if an item is missing, or if another attempt begins anew.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing
from time import monotonic
from typing import TYPE_CHECKING, Any

from ringway.core.calls import read_result, write_result
from ringway.core.job import Cancelled, Job
from ringway.errors import ConnectionLost, JobFailed

if TYPE_CHECKING:
    from ringway.core.parts import Part

TYPED = "ringway-typed"
"""The header of a call whose caller reads the types of values."""
STREAM = "stream"
"""Its value if the caller wants the items one by one."""
_MARK = "ringway-item"
_REPORT_SECONDS = 1
"""How often a caller that waits for the whole list hears that it grows, and so keeps waiting."""


def send(items: Generator[object, Any, object], job: Job, task: str) -> object:
    """Runs a generator, and returns the result of its job."""
    sender = _Sender(job, task)
    with closing(items):
        for item in items:
            sender.add(item)
    return sender.result()


async def send_async(items: AsyncGenerator[object, Any], job: Job, task: str) -> object:
    """Like :func:`send`, for an async generator."""
    sender = _Sender(job, task)
    async with aclosing(items):
        async for item in items:
            sender.add(item)
    return sender.result()


class _Sender:
    """Sends each item at once if the caller wants that, and otherwise gathers them."""

    def __init__(self, job: Job, task: str) -> None:
        self._job, self._task, self._count = job, task, 0
        self._items: list[object] | None = None if job.headers.get(TYPED) == STREAM.encode() else []
        self._reported = monotonic()

    def add(self, item: object) -> None:
        """Handles the next item. A generator in a thread has no other way to be stopped."""
        if self._job.cancelled:
            raise Cancelled("the job was cancelled")
        if self._items is None:
            self._job.progress(f"{_MARK} {self._count} {write_result(item, self._task)}")
            self._count += 1
        else:
            self._items.append(item)
            if self._job.has_caller and monotonic() - self._reported >= _REPORT_SECONDS:
                self._reported = monotonic()
                self._job.progress(f"{len(self._items)} items")

    def result(self) -> object:
        """The result of the job."""
        return self._count if self._items is None else self._items


class Receiver:
    """Checks the parts of one call."""

    def __init__(self) -> None:
        self._count, self._attempt, self._last = 0, 0, b""

    def items(self, part: Part) -> list[Any]:
        """The item in a part, or none. Raises if the stream is not whole."""
        if part.is_result:
            if not part.payload.isdigit():
                raise JobFailed("the task is no generator in the version of its worker")
            self._expect(int(part.payload), self._attempt)
            return []
        mark, _, rest = part.payload.partition(b" ")
        is_repeat = (part.attempt, part.payload) == (self._attempt, self._last)
        if mark != _MARK.encode() or is_repeat:
            return []
        number, _, item = rest.partition(b" ")
        self._expect(int(number), part.attempt)
        self._count, self._attempt, self._last = self._count + 1, part.attempt, part.payload
        return [read_result(item)]

    def _expect(self, number: int, attempt: int) -> None:
        if number < self._count or (self._count and attempt != self._attempt):
            raise JobFailed(f"the job was interrupted after {self._count} items, and began again")
        if number > self._count:
            raise ConnectionLost(f"the stream has lost its item {self._count + 1}")
