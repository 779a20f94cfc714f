"""Connects to one of the addresses of a name, without waiting long for silent ones."""

from __future__ import annotations

import _socket
import socket
from typing import Any

from ringway.waits import Future, Loop, first_of

NEXT_SECONDS = 0.25
"""Seconds without an answer after which the next address is tried as well (RFC 8305)."""

Target = tuple[socket.AddressFamily, tuple[Any, ...]]
"""An address family, and an address for the socket module."""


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
            attempt.add_done_callback(_discard)
            attempt.cancel()


async def _connect(
    loop: Loop, family: socket.AddressFamily, where: tuple[Any, ...]
) -> socket.socket:
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        await loop.sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    return connection


def _discard(attempt: Future[socket.socket]) -> None:
    """Closes a connection that succeeded after another one."""
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()
