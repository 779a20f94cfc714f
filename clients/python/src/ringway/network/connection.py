"""One socket of an endpoint, as a protocol of asyncio or of the reactor."""

from __future__ import annotations

import contextlib
import select
import socket
from collections.abc import Callable
from typing import Any

from ringway.core.frames import HEADER
from ringway.core.waits import Future, Loop, Transport, first_of
from ringway.errors import ConnectionLost, RingwayError
from ringway.network.loan import Loan


class Connection:
    """``greeted`` is set when the server has greeted, or to the error that prevented it; ``ended``
    to the reason why the connection has ended."""

    def __init__(
        self, loop: Loop, received: Callable[[bytes], None], writable: Callable[[], None]
    ) -> None:
        self.socket: socket.socket | None = None
        self.transport: Transport | None = None
        self.can_write = True
        self.cause: Exception | None = None
        self.greeted: Future[RingwayError | None] = loop.create_future()
        self.ended: Future[RingwayError] = loop.create_future()
        self._has_stopped = False
        self._is_closed = False
        self._is_lost = False
        self._loop_has_socket = False
        self._loop = loop
        self._received = received
        self._writable = writable

    async def open(self, tls: Any, name: str | None) -> None:
        """Gets a transport for its socket. With TLS, the server's certificate needs this name."""
        if self._is_closed or not self.socket:
            raise ConnectionLost("the connection was closed")
        self._loop_has_socket = True
        await self._loop.create_connection(
            lambda: self, sock=self.socket, ssl=tls, server_hostname=name
        )

    def connection_made(self, transport: Transport) -> None:
        """Called by the loop, after the handshake of TLS."""
        self.transport = transport
        if self._is_closed:
            self._loop.call_soon(self.abort)

    def is_to_itself(self) -> bool:
        """Whether the socket is connected to itself, which can happen if no server listens."""
        transport = self.transport
        return transport is not None and (
            transport.get_extra_info("sockname") == transport.get_extra_info("peername")
        )

    def lend(self, number: int, timeout: float) -> Loan | None:
        """Stops reading and lends the socket. None if that is not possible."""
        transport = self.transport
        if not transport or transport.is_closing():
            return None
        try:
            loan = Loan(transport.get_extra_info("socket").fileno(), number, timeout)
        except OSError:  # the process has no free descriptors
            return None
        transport.pause_reading()
        return loan

    def is_readable(self) -> bool:
        """Whether data or the end of the connection waits to be read."""
        readable = select.poll()
        if self.transport:
            readable.register(self.transport.get_extra_info("socket"), select.POLLIN)
        return bool(readable.poll(0))

    def data_received(self, data: bytes) -> None:
        """Called by the transport."""
        if not self.ended.done():
            self._received(data)

    def eof_received(self) -> None:
        """Called by the transport, which then closes."""

    def pause_writing(self) -> None:
        """Called by the transport when the socket is full."""
        self.can_write = False

    def resume_writing(self) -> None:
        """Called by the transport when the socket has room again."""
        self.can_write = not self._has_stopped
        self._writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """Called by the transport at its end."""
        self.cause, self._is_lost = exc, True
        self.end(ConnectionLost(f"the connection ended{f' ({exc})' if exc else ''}"))

    def end(self, error: RingwayError) -> None:
        """Ends the connection for this reason."""
        self.can_write = False
        for future in (self.greeted, self.ended):
            if not future.done():
                future.set_result(error)
        self.close()

    async def finish(self, seconds: float) -> None:
        """Stops sending, reads for up to so many seconds, and ends."""
        if self.transport and self.can_write and not self.ended.done():
            self.stop_sending()
            await first_of(self._loop, [self.ended], seconds)
        self.end(ConnectionLost("the client was closed"))

    def stop_sending(self) -> None:
        """Closes the sending side, after which the server answers and ends the connection."""
        if self._has_stopped or not self.transport or self.ended.done():
            return
        self.can_write, self._has_stopped = False, True
        if self.transport.can_write_eof():
            with contextlib.suppress(OSError):
                self.transport.write_eof()
        elif not self.transport.is_closing():
            self.transport.close()

    def close(self) -> None:
        """Closes the socket, also one that is still being opened."""
        self._is_closed = True
        if self.socket and not self._loop_has_socket:
            self.socket.close()
        if not self.transport or self.transport.is_closing():
            return
        if self.transport.can_write_eof():
            self.transport.close()
        else:
            self.abort()  # TLS would keep the socket until the server replies.

    def abort(self) -> None:
        """Closes the socket without waiting for the server to read or to reply."""
        if self.transport and not self._is_lost:
            self.transport.abort()


class Rival(Connection):
    """A further connection to an address that has not greeted yet. It keeps the data that it gets,
    until it is used in place of the first one."""

    def __init__(self, loop: Loop, writable: Callable[[], None]) -> None:
        super().__init__(loop, self._keep, writable)
        self.early = b""
        self.heard: Future[None] = loop.create_future()

    def pass_to(self, received: Callable[[bytes], None]) -> None:
        """Passes on the data so far, and all that follows."""
        self._received = received
        received(self.early)

    def _keep(self, data: bytes) -> None:
        self.early += data
        if len(self.early) >= HEADER.size and not self.heard.done():
            self.heard.set_result(None)
