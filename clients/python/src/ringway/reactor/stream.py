"""A connected socket of the reactor, with its unsent data and its encryption."""

from __future__ import annotations

import socket
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ringway.reactor.loop import Reactor
    from ringway.reactor.session import Session

READ_BYTES = 65_536
"""Below the size for which the allocator maps new memory at each read."""


class Stream:
    """Implements :class:`ringway.core.waits.Transport`, and calls an asyncio protocol.

    The protocol is paused while there is unsent data, so that is at most one of its writes.
    """

    def __init__(self, loop: Reactor, connected: socket.socket, protocol: Any) -> None:
        self._loop = loop
        self._socket = connected
        self._protocol = protocol
        self._session: Session | None = None
        self._opened = loop.create_future()
        self._unsent = bytearray()
        self._events = 0
        self._is_open = False
        self._is_reading = True
        self._is_finishing = False
        self._is_closing = False
        self._facts: dict[str, Any] = {"socket": connected}

    async def open(self, context: Any, name: str | None) -> None:
        """Makes the handshake of TLS if there is a context, and then tells the protocol."""
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._facts.update(sockname=self._socket.getsockname())
        with suppress(OSError):  # the first read reports a reset
            self._facts.update(peername=self._socket.getpeername())
        if context:
            from ringway.reactor.session import Session

            self._session = Session(context, name)
        self._watch()
        self._received(b"")
        await self._opened

    def get_extra_info(self, name: str, /) -> Any:
        """The ``socket``, its ``sockname`` or its ``peername``."""
        return self._facts.get(name)

    def write(self, data: bytes, /) -> None:
        """Sends data, and keeps the part for which the socket has no room."""
        if self._is_closing:
            return
        try:
            self._send(self._session.encrypt(data) if self._session else data)
        except OSError as error:
            self._end(error)

    def can_write_eof(self) -> bool:
        """False with TLS."""
        return self._session is None

    def write_eof(self) -> None:
        """Ends the sending after the data that was written."""
        self._is_finishing = True
        if not self._unsent:
            self._socket.shutdown(socket.SHUT_WR)

    def pause_reading(self) -> None:
        """Leaves arriving data in the socket."""
        self._is_reading = False
        self._watch()

    def resume_reading(self) -> None:
        """Undoes :meth:`pause_reading`."""
        self._is_reading = True
        self._watch()

    def is_closing(self) -> bool:
        """Whether it was closed."""
        return self._is_closing

    def close(self) -> None:
        """Closes at once. With TLS it only tells the server, and ends when that has closed."""
        if self._session is None:
            self._end(None)
            return
        try:
            self._send(self._session.goodbye())
        except OSError as error:
            self._end(error)

    def abort(self) -> None:
        """Closes at once."""
        self._end(None)

    def _ready(self, events: int) -> None:
        """An earlier callback of this iteration may have closed or paused the stream."""
        try:
            if events & self._events & EVENT_READ:
                self._read()
            if events & self._events & EVENT_WRITE:
                self._send_more()
        except BlockingIOError:
            pass
        except Exception as error:
            self._end(error)
            if not isinstance(error, OSError):
                raise

    def _read(self) -> None:
        if data := self._socket.recv(READ_BYTES):
            self._received(data)
        else:
            self._end(None)

    def _received(self, data: bytes) -> None:
        if session := self._session:
            data = session.decrypt(data)
            with suppress(OSError):  # the next read reports it, unless TLS has a better reason
                self._send(session.outgoing())
        if not self._is_open and (not session or session.is_established):
            self._is_open = True
            self._protocol.connection_made(self)
            self._opened.set_result(None)
        if data:
            self._protocol.data_received(data)
        if session and session.has_ended:
            self._end(session.error)

    def _send(self, data: bytes) -> None:
        sent = 0
        if data and not self._unsent and not self._is_closing:
            try:  # noqa: SIM105 - `suppress` costs more than the rest of this function
                sent = self._socket.send(data)
            except BlockingIOError:
                pass
        if sent < len(data):
            self._unsent += memoryview(data)[sent:]
            self._protocol.pause_writing()
            self._watch()

    def _send_more(self) -> None:
        del self._unsent[: self._socket.send(self._unsent)]
        if not self._unsent:
            self._watch()
            if self._is_finishing:
                self.write_eof()
            else:
                self._protocol.resume_writing()

    def _watch(self) -> None:
        events = EVENT_READ * self._is_reading | EVENT_WRITE * bool(self._unsent)
        if (events := 0 if self._is_closing else events) != self._events:
            self._events = events
            self._loop.watch(self._socket, events, self._ready)

    def _end(self, error: Exception | None) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        self._watch()
        self._socket.close()
        if self._is_open:
            self._loop.call_soon(self._protocol.connection_lost, error)
        else:
            self._opened.set_exception(error or ConnectionResetError("it closed the connection"))
