"""The encryption of one connection. It works on bytes, so it needs no particular kind of socket."""

from __future__ import annotations

import ssl
from contextlib import suppress

RECORD_BYTES = 16_384
"""The most data that one record of TLS has."""


class Session:
    """The client's side of TLS."""

    def __init__(self, context: ssl.SSLContext, name: str | None) -> None:
        self.is_established = False
        self.has_ended = False
        self.error: ssl.SSLError | None = None
        """Why it has ended, unless the server has closed it."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)

    def encrypt(self, data: bytes) -> bytes:
        """The bytes to send for this data."""
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]
        return self.outgoing()

    def decrypt(self, received: bytes) -> bytes:
        """Continues the handshake, and returns the data that is complete, also before an error."""
        self._incoming.write(received)
        pieces = []
        try:
            if not self.is_established:
                self._tls.do_handshake()
                self.is_established = True
            while piece := self._tls.read(RECORD_BYTES):
                pieces.append(piece)
            self.has_ended = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.has_ended = True
        except ssl.SSLError as error:
            self.has_ended, self.error = True, error
        return b"".join(pieces)

    def outgoing(self) -> bytes:
        """The bytes that TLS itself has to send."""
        return self._outgoing.read()

    def goodbye(self) -> bytes:
        """The bytes that tell the server that no more data follows."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        return self.outgoing()
