"""Calls of tasks: the program waits for a result, or for the items of a generator."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from ringway.core.calls import read_result
from ringway.core.commits import refuse_call
from ringway.core.deadline import Timeout
from ringway.core.parts import Part
from ringway.core.streams import Receiver

if TYPE_CHECKING:
    from ringway.tasks.prepared import PreparedJob


def result(job: PreparedJob[Any], timeout: Timeout) -> Any:
    """Calls a task, and returns its result."""
    return next(read_result(part.payload) for part in _parts(job, timeout) if part.is_result)


def items(job: PreparedJob[Any], timeout: Timeout) -> Iterator[Any]:
    """Calls a generator, and yields its items."""
    receiver = Receiver()
    for part in _parts(job, timeout):
        yield from receiver.items(part)


async def awaited_result(job: PreparedJob[Any], timeout: Timeout) -> Any:
    """Like :func:`result`, without blocking the event loop."""
    results = [part async for part in _awaited_parts(job, timeout) if part.is_result]
    return read_result(results[0].payload)


async def awaited_items(job: PreparedJob[Any], timeout: Timeout) -> AsyncIterator[Any]:
    """Like :func:`items`, without blocking the event loop."""
    receiver = Receiver()
    async with aclosing(_awaited_parts(job, timeout)) as parts:
        async for part in parts:
            for item in receiver.items(part):
                yield item


def _parts(job: PreparedJob[Any], timeout: Timeout) -> Iterable[Part]:
    refuse_call(job.on_commit)
    return job.task.app.outlet().call(job.new, timeout)


def _awaited_parts(job: PreparedJob[Any], timeout: Timeout) -> Any:
    from ringway.tasks.awaiting import parts_of  # it imports asyncio

    return parts_of(lambda: _parts(job, timeout))
