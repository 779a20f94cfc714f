"""The loop in the background thread of a blocking client. It waits for sockets and timers."""

from __future__ import annotations

import _socket
import errno
import heapq
import logging
import os
import select
import selectors
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from time import monotonic
from types import BuiltinFunctionType
from typing import Any, TypeVar
from weakref import WeakSet

from ringway.reactor.futures import Future, Task
from ringway.reactor.stream import Stream
from ringway.reactor.threads import Background

T = TypeVar("T")
log = logging.getLogger("ringway")
WAIT_SECONDS_MAX = 3600
"""The longest wait of one iteration. A timer may be further away than the kernel can count."""
TIMERS_BEFORE_SWEEP = 128
"""Cancelled timers are removed whenever the number of all timers has doubled, and reached this."""
ITERATIONS_AT_END = 100
"""A bound for the chain of callbacks in which cancelled tasks end."""
_CONNECTING = (0, errno.EINPROGRESS, errno.EWOULDBLOCK, errno.EINTR)


def can_poll() -> bool:
    """Whether ``select.poll`` is that of the kernel: not on Windows, under gevent or eventlet."""
    return isinstance(getattr(select, "poll", None), BuiltinFunctionType)


class _Call:
    """A scheduled call."""

    __slots__ = ("arguments", "function")

    def __init__(self, function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self.function: Callable[..., object] | None = function
        self.arguments = arguments

    def cancel(self) -> None:
        self.function, self.arguments = None, ()


class Reactor:
    """Implements :class:`ringway.core.waits.Loop`. Other threads may only call :meth:`tell`."""

    def __init__(self) -> None:
        self.told: deque[Callable[[], object]] = deque()
        """Calls from other threads. Each stays here until it has returned."""
        self.has_ended = False
        self._process = os.getpid()
        self._is_stopping = False
        self._soon: deque[_Call] = deque()
        self._timers: list[tuple[float, int, _Call]] = []
        self._numbers = count()
        self._sweep_at = TIMERS_BEFORE_SWEEP
        self._tasks: set[Task[Any]] = set()
        self._selector: selectors.BaseSelector
        self._bell, self._heard = socket.socketpair()
        self._bell.setblocking(False)
        self._heard.setblocking(False)
        self._sockets = WeakSet([self._bell, self._heard])

    def run(self) -> None:
        """Runs until :meth:`stop`, and closes all sockets. A greenlet also runs in a forked child,
        where it ends at once."""
        self._open()
        while not self._is_stopping and self._iterate(WAIT_SECONDS_MAX):
            pass
        self._close()

    def step(self, seconds: float) -> None:
        """Makes one iteration of :meth:`run`, for a process in which the loop has no thread."""
        if self.has_ended:
            return
        if not hasattr(self, "_selector"):
            self._open()
        if not self._iterate(seconds) or self._is_stopping:
            self._close()

    def _open(self) -> None:
        # Unlike epoll, these keep no state in the kernel that a forked child would share. Under
        # gevent a selector only works in the thread that has made it.
        self._selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self.watch(self._heard, selectors.EVENT_READ, self._hear)

    def _close(self) -> None:
        if self._process == os.getpid():
            self.has_ended = True
            self._call_told()
            for task in list(self._tasks):
                task.cancel()
            for _ in range(ITERATIONS_AT_END):
                self._call_soon()
        self._selector.close()
        for one in list(self._sockets):
            one.close()

    def stop(self, _: object = None) -> None:
        """Ends :meth:`run` after this iteration."""
        self._is_stopping = True

    def tell(self, call: Callable[[], object]) -> bool:
        """Makes a call in the loop, from any thread or a signal handler. Returns False if the loop
        has ended."""
        self.told.append(call)
        try:
            self._bell.send(b"\0")
        except BlockingIOError:  # the loop has yet to hear earlier calls
            pass
        except OSError as error:
            if error.errno is None:  # a signal handler has raised TimeoutError
                raise
            return False
        return not self.has_ended

    def leave_to_parent(self) -> None:
        """Gives up the sockets in a forked child, which would otherwise keep the connections of a
        dead parent open.

        Each descriptor stays valid and becomes readable, since a greenlet may be waiting for it.
        """
        ended, other = os.pipe()
        os.close(other)
        for one in list(self._sockets):
            if one.fileno() >= 0:
                os.dup2(ended, one.fileno(), inheritable=False)
        os.close(ended)

    def time(self) -> float:
        """Seconds of a monotonic clock."""
        return monotonic()

    def call_soon(self, call: Callable[..., object], /, *arguments: Any) -> _Call:
        """Calls a function before the loop waits again."""
        self._soon.append(scheduled := _Call(call, arguments))
        return scheduled

    def call_later(self, seconds: float, call: Callable[..., object], /, *arguments: Any) -> _Call:
        """Calls a function after a time."""
        if len(self._timers) >= self._sweep_at:
            self._timers = sorted(timer for timer in self._timers if timer[2].function)
            self._sweep_at = max(2 * len(self._timers), TIMERS_BEFORE_SWEEP)
        scheduled = _Call(call, arguments)
        heapq.heappush(self._timers, (monotonic() + seconds, next(self._numbers), scheduled))
        return scheduled

    def create_future(self) -> Future[Any]:
        """A future without a result."""
        return Future(self.call_soon)

    def create_task(self, work: Coroutine[Any, Any, T], /) -> Task[T]:
        """Runs a coroutine."""
        return Task(self.call_soon, work, self._tasks)

    def watch(self, one: socket.socket, events: int, ready: Callable[[int], object]) -> None:
        """Calls ``ready`` with the events of ``selectors`` that a socket has; 0 ends that."""
        self._sockets.add(one)
        with suppress(KeyError, ValueError):
            self._selector.unregister(one)
        if events:
            self._selector.register(one, events, ready)

    async def getaddrinfo(self, host: str, port: int, /, *, type: int) -> Any:
        """Looks a name up in a further thread, since leases must be extended meanwhile."""
        found = self.create_future()

        def look_up() -> None:
            try:
                self.tell(partial(found.set_result, _addresses(host, port, type)))
            except Exception as error:  # the caller would otherwise wait for its deadline
                self.tell(partial(found.set_exception, error))

        try:
            Background(look_up, "ringway-lookup").start()
        except RuntimeError:  # the interpreter is ending, or the process has too many threads
            look_up()
        return await found

    async def sock_connect(self, sock: socket.socket, address: Any, /) -> None:
        """Connects a non-blocking socket."""
        if (code := sock.connect_ex(address)) in _CONNECTING:
            connected = self.create_future()
            self.watch(sock, selectors.EVENT_WRITE, connected.set_result)
            try:
                await connected
            finally:
                if self._process == os.getpid():
                    self.watch(sock, 0, bool)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))

    async def create_connection(
        self, make: Any, /, *, sock: socket.socket, ssl: Any, server_hostname: str | None
    ) -> Stream:
        """Passes a stream for a connected socket to the protocol that ``make`` returns."""
        stream = Stream(self, sock, make())
        try:
            await stream.open(ssl, server_hostname)
        except BaseException:
            stream.abort()
            raise
        return stream

    def _iterate(self, seconds: float) -> bool:
        """Waits once, and makes the calls that are due. Returns False in a forked child."""
        if self._soon:
            seconds = 0
        elif self._timers:
            seconds = min(max(self._timers[0][0] - monotonic(), 0), seconds)
        ready = self._selector.select(seconds)
        if self._process != os.getpid():
            return False
        for key, events in ready:
            _make(key.data, events)
        now = monotonic()
        while self._timers and self._timers[0][0] <= now:
            self._soon.append(heapq.heappop(self._timers)[2])
        self._call_soon()
        return True

    def _call_soon(self) -> None:
        for _ in range(len(self._soon)):
            scheduled = self._soon.popleft()
            if scheduled.function:
                _make(scheduled.function, *scheduled.arguments)

    def _hear(self, _: int) -> None:
        with suppress(BlockingIOError):
            self._heard.recv(4096)
        self._call_told()

    def _call_told(self) -> None:
        for _ in range(len(self.told)):
            _make(self.told[0])
            self.told.popleft()


def _addresses(host: str, port: int, type: int) -> Any:
    try:
        return socket.getaddrinfo(host, port, type=type)
    except RuntimeError:  # gevent's resolver needs a thread, and Python starts none at its end
        return _socket.getaddrinfo(host, port, type=type)


def _make(call: Callable[..., object], *arguments: Any) -> None:
    try:
        call(*arguments)
    except Exception:  # the other requests must continue
        log.exception("a callback of the client's connections failed")
