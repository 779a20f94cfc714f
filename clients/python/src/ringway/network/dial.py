"""Connects to one of the addresses of a name, without waiting long for silent ones."""

from __future__ import annotations

import _socket
import socket
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Protocol, TypeVar

from ringway.core.waits import Future, Loop, first_of

NEXT_SECONDS = 0.25
"""Seconds without an answer after which the next address is tried as well (RFC 8305)."""
BUSY_SECONDS = 0.02
"""A timer that is later shows a process that lacks CPU time."""
RIVALS = 3
"""The further connections to an address that begin together while none has greeted."""

Target = tuple[socket.AddressFamily, tuple[Any, ...]]
"""An address family, and an address for the socket module."""


class Closable(Protocol):
    """A socket or a connection."""

    def close(self) -> None:
        """Ends it."""


C = TypeVar("C", bound=Closable)


class _Socket(socket.socket):
    """A socket whose end is only reported by a read. Transports close after a failed write, and
    would lose the last replies and the server's goodbye, which have arrived before."""

    def send(self, data: Any, flags: int = 0, /) -> int:
        try:
            return super().send(data, flags)
        except ConnectionError:
            return len(data)

    def sendmsg(self, buffers: Iterable[Any], /, *more: Any) -> int:
        pieces = list(buffers)
        try:
            return super().sendmsg(pieces, *more)
        except ConnectionError:
            return sum(map(len, pieces))


async def resolve(loop: Loop, host: str, port: int) -> list[Target]:
    """The addresses of a host in the order of preference, alternating between families."""
    try:
        # Numbers need no lookup, which would start a thread. gevent's function always uses one.
        numbers = socket.AI_NUMERICHOST
        found: list[Any] = _socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=numbers)
    except socket.gaierror:
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    targets = list(dict.fromkeys((family, where) for family, _, _, _, where in found))
    first = [target for target in targets if target[0] == targets[0][0]]
    others = [target for target in targets if target[0] != targets[0][0]]
    turns = max(len(first), len(others))
    return [target for turn in range(turns) for target in (*first[turn:][:1], *others[turn:][:1])]


async def reach(loop: Loop, targets: list[Target]) -> socket.socket:
    """The first connection that succeeds. Targets that were tried are removed from the list."""
    attempts: set[Future[socket.socket]] = set()
    error: BaseException = OSError("the name has no address")
    try:
        while targets or attempts:
            if targets:
                attempts.add(loop.create_task(_connect(loop, *targets.pop(0))))
            await first_of(loop, attempts, NEXT_SECONDS if targets else None)
            for attempt in [one for one in attempts if one.done()]:
                attempts.remove(attempt)
                failed = attempt.exception()
                if failed is None:
                    return attempt.result()
                error = failed
        raise error
    finally:
        for attempt in attempts:
            discard(attempt)


async def first_rival(loop: Loop, attempt: Callable[[], Coroutine[Any, Any, C]]) -> C:
    """The first success of attempts that begin with growing pauses, until this is cancelled. One
    address may stand for all hosts of a cluster, of which one hangs."""
    attempts: set[Future[C]] = set()
    began, after = loop.time(), NEXT_SECONDS
    try:
        while True:
            await first_of(loop, attempts, max(0, began + after - loop.time()))
            for ended in [one for one in attempts if one.done()]:
                attempts.remove(ended)
                if ended.exception() is None:
                    return ended.result()
            if (late := loop.time() - began - after) >= 0:
                # If this process is the slow part, many attempts would only delay it further.
                count = RIVALS if late < BUSY_SECONDS else 1
                attempts.update(loop.create_task(attempt()) for _ in range(count))
                after = 2 * (loop.time() - began)
    finally:
        for loser in attempts:
            discard(loser)


def discard(attempt: Future[C]) -> None:
    """Cancels an attempt, or closes its connection if it has succeeded."""

    def close(ended: Future[C]) -> None:
        if not ended.cancelled() and ended.exception() is None:
            ended.result().close()

    attempt.add_done_callback(close)
    attempt.cancel()


async def _connect(
    loop: Loop, family: socket.AddressFamily, where: tuple[Any, ...]
) -> socket.socket:
    connection = _Socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        await loop.sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    return connection
