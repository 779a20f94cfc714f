"""The tasks and sockets that one engine has in its event loop."""

from __future__ import annotations

import socket
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar
from weakref import WeakSet

from ringway.core.waits import Future, Loop, first_of, sleep
from ringway.network.connection import Connection

T = TypeVar("T")


class Scope:
    """A :class:`ringway.core.waits.Loop` that remembers what was started through it.

    A cancelled task and a closed transport need further iterations of the loop to end, and a
    program may close its loop right after its client.
    """

    def __init__(self, loop: Loop) -> None:
        self.time = loop.time
        self.call_soon = loop.call_soon
        self.call_later = loop.call_later
        self.create_future = loop.create_future
        self.getaddrinfo = loop.getaddrinfo
        self.sock_connect = loop.sock_connect
        self._loop = loop
        self._tasks: WeakSet[Future[Any]] = WeakSet()
        self._connections: WeakSet[Connection] = WeakSet()

    def create_task(self, work: Coroutine[Any, Any, T], /) -> Future[T]:
        """Runs a coroutine."""
        self._tasks.add(task := self._loop.create_task(work))
        return task

    async def create_connection(
        self,
        make: Callable[[], Connection],
        /,
        *,
        sock: socket.socket,
        ssl: Any,
        server_hostname: str | None,
    ) -> object:
        """Passes a transport for a connected socket to the connection that ``make`` returns."""
        self._connections.add(connection := make())
        return await self._loop.create_connection(
            lambda: connection, sock=sock, ssl=ssl, server_hostname=server_hostname
        )

    async def end(self) -> None:
        """Cancels the tasks and closes the sockets. Returns when none is left."""
        while running := [task for task in self._tasks if not task.done()]:
            for task in running:
                task.cancel()
            await first_of(self._loop, running)
        for connection in list(self._connections):
            connection.abort()
        await sleep(self._loop, 0)  # A transport closes its socket in the next iteration.
