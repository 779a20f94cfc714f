"""The jobs of tasks for a program with an event loop.

They use the one client that :class:`ringway.Tasks` has in each process, so there is none to close
with each loop. Short requests wait in a thread. The wait for a job's end needs none.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from ringway import aio, blocking
from ringway.core import requests
from ringway.core.arguments import Seconds
from ringway.core.calls import read_result
from ringway.core.control import JobDetails
from ringway.core.deadline import Timeout
from ringway.core.parts import Part
from ringway.core.ticket import Callback
from ringway.errors import ClientClosed, NoSuchQueue
from ringway.tasks import substitutes
from ringway.tasks.outlet import ServerOutlet

if TYPE_CHECKING:
    from ringway.tasks.app import Tasks

T = TypeVar("T")


async def aside(call: Callable[..., T], *arguments: Any) -> T:
    """Makes a blocking call in a thread. :mod:`ringway.testing` needs the thread of its test."""
    return call(*arguments) if substitutes else await asyncio.to_thread(call, *arguments)


class AwaitedJob(aio.JobHandle[T]):
    """A job of a task, with methods that are coroutines."""

    def __init__(self, app: Tasks, job: blocking.JobHandle[T]) -> None:
        super().__init__(_Home(app), job.id, read_result)
        self.duplicate, self.task, self.tenant = job.duplicate, job.task, job.tenant
        self._job = job

    def __reduce__(self) -> tuple[Any, ...]:
        return _awaited, (self._job,)

    async def wait(self, timeout: Seconds | None = None) -> JobDetails:
        """See :meth:`ringway.JobHandle.wait`."""
        wait = getattr(self._job, "wait_in_loop", super().wait)  # that of `ringway.testing`
        return await wait(timeout)


def _awaited(job: Any) -> AwaitedJob[Any]:
    return AwaitedJob(job._queue.app, job)


class _Home:
    """Implements :class:`ringway.aio.handle.Home`."""

    def __init__(self, app: Tasks) -> None:
        self.name, self._app = app.name, app

    async def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        outlet: Any = self._app.outlet()
        return await aside(outlet.control, name, value, timeout)

    async def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        outlet: Any = self._app.outlet()
        if queue := outlet.known_id():
            with suppress(NoSuchQueue):  # the blocking call finds the queue again
                return await _sleep_in_server(outlet, queue, wait, timeout)
        return await aside(outlet.wait_for_job, {**wait, "wait_ms": 0}, timeout)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


async def _sleep_in_server(
    outlet: ServerOutlet, queue: int, wait: dict[str, Any], timeout: Timeout
) -> Any:
    carrier, (reply, waiter) = outlet.client.carrier, _reply_from_thread()
    look = requests.control(queue, "show", wait["id"])
    request = requests.sleeping(requests.control(queue, "wait", wait), look)
    carrier.tell(carrier.engine.start, request, timeout, waiter)
    try:
        return await reply
    finally:
        if reply.cancelled():
            with suppress(ClientClosed):
                carrier.tell(carrier.engine.note_departure)


async def parts_of(begin: Callable[[], Any]) -> AsyncIterator[Part]:
    """The parts of the call that a blocking function makes. A cancellation gives the call up."""
    if substitutes:
        for part in await begin().parts_in_loop():
            yield part
        return

    def leave(begun: asyncio.Future[blocking.Call]) -> None:
        if not begun.cancelled() and not begun.exception():
            begun.result().leave()

    beginning = asyncio.ensure_future(asyncio.to_thread(begin))
    try:
        call, is_over = await asyncio.shield(beginning), False
        while not is_over:
            reply, waiter = _reply_from_thread()
            call.pass_next(waiter)
            is_over = (part := await reply).is_result
            yield part
    finally:
        if beginning.done():
            leave(beginning)
        else:
            beginning.add_done_callback(leave)


def _reply_from_thread() -> tuple[asyncio.Future[Any], Callback]:
    """A future of the running loop, and the waiter with which the client's thread settles it."""
    loop = asyncio.get_running_loop()
    reply: asyncio.Future[Any] = loop.create_future()

    def passing_to(settle: Callable[[Any], None]) -> Callable[[Any], None]:
        def finish(value: Any) -> None:
            if not reply.done():
                settle(value)

        def pass_on(value: Any) -> None:
            with suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(finish, value)

        return pass_on

    return reply, Callback(
        passing_to(reply.set_result), passing_to(reply.set_exception), reply.done
    )
