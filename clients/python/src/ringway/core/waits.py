"""The event loop as the engine sees it, and ways to wait in it.

The asyncio client passes the program's loop, and the blocking client a
:class:`ringway.reactor.loop.Reactor`. So the engine does not import asyncio.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Coroutine, Generator
from typing import Any, Protocol, TypeVar

from ringway.core.ticket import Timer

T = TypeVar("T")


class Future(Protocol[T]):
    """A result that comes later, with the methods of an asyncio future."""

    def done(self) -> bool:
        """Whether it has a result or an error, or was cancelled."""

    def cancelled(self) -> bool:
        """Whether it was cancelled."""

    def cancel(self) -> bool:
        """Cancels it. Returns False if it was done."""

    def result(self) -> T:
        """Returns its result, or raises its error."""

    def exception(self) -> BaseException | None:
        """Its error."""

    def set_result(self, result: T, /) -> None:
        """Completes it."""

    def add_done_callback(self, call: Callable[[Any], object], /) -> None:
        """Lets the loop call a function with this future when it is done."""

    def remove_done_callback(self, call: Callable[[Any], object], /) -> object:
        """Undoes :meth:`add_done_callback`."""

    def __await__(self) -> Generator[Any, None, T]: ...


class Transport(Protocol):
    """A connected socket, with the methods of an asyncio transport."""

    def write(self, data: bytes, /) -> None:
        """Sends data, and keeps the part for which the socket has no room."""

    def can_write_eof(self) -> bool:
        """False with TLS."""

    def write_eof(self) -> None:
        """Ends the sending after the data that was written."""

    def pause_reading(self) -> None:
        """Leaves arriving data in the socket."""

    def resume_reading(self) -> None:
        """Undoes :meth:`pause_reading`."""

    def get_extra_info(self, name: str, /) -> Any:
        """The ``socket``, its ``sockname`` or its ``peername``."""

    def is_closing(self) -> bool:
        """Whether it was closed."""

    def close(self) -> None:
        """Closes after the data that was written."""

    def abort(self) -> None:
        """Closes at once."""


class Loop(Protocol):
    """The methods of an asyncio loop that the engine uses."""

    def time(self) -> float:
        """Seconds of a monotonic clock."""

    def call_soon(self, call: Callable[..., object], /, *arguments: Any) -> Timer:
        """Calls a function in the next iteration."""

    def call_later(self, seconds: float, call: Callable[..., object], /, *arguments: Any) -> Timer:
        """Calls a function after a time."""

    def create_future(self) -> Future[Any]:
        """A future without a result."""

    def create_task(self, work: Coroutine[Any, Any, T], /) -> Future[T]:
        """Runs a coroutine."""

    async def getaddrinfo(self, host: str, port: int, /, *, type: int) -> Any:
        """Looks a name up without blocking the loop."""

    async def sock_connect(self, sock: socket.socket, address: Any, /) -> None:
        """Connects a non-blocking socket."""

    async def create_connection(
        self, make: Any, /, *, sock: socket.socket, ssl: Any, server_hostname: str | None
    ) -> object:
        """Passes a transport for a connected socket to the protocol that ``make`` returns."""


class Late(Exception):
    """The time of :func:`within` has passed."""


async def first_of(
    loop: Loop, futures: Collection[Future[Any]], seconds: float | None = None
) -> None:
    """Waits until one of the futures is done, or the time has passed. It cancels none of them."""
    if any(future.done() for future in futures):
        return
    woken = loop.create_future()

    def wake(_: object = None) -> None:
        if not woken.done():
            woken.set_result(None)

    timer = None if seconds is None else loop.call_later(seconds, wake)
    for future in (watched := list(futures)):
        future.add_done_callback(wake)
    try:
        await woken
    finally:
        if timer:
            timer.cancel()
        for future in watched:
            future.remove_done_callback(wake)


async def sleep(loop: Loop, seconds: float) -> None:
    """Waits at least until the next iteration of the loop."""
    await first_of(loop, (), seconds)


async def within(loop: Loop, work: Coroutine[Any, Any, T], seconds: float | None) -> T:
    """The result of ``work``. After the time, this cancels it and raises :class:`Late`."""
    if seconds is None:
        return await work
    task = loop.create_task(work)
    task.add_done_callback(notice)
    try:
        await first_of(loop, [task], seconds)
    except GeneratorExit:  # the loop has ended
        raise
    except BaseException:
        await _end(loop, task)
        raise
    await _end(loop, task)
    if task.cancelled():
        raise Late
    return task.result()


async def _end(loop: Loop, task: Future[Any]) -> None:
    """Cancels a task, and waits until it has released its sockets."""
    task.cancel()
    await first_of(loop, [task])


def notice(task: Future[Any]) -> None:
    """Keeps asyncio from logging the error of a task whose caller was cancelled."""
    if not task.cancelled():
        task.exception()
