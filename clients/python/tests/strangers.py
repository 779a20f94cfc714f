"""Servers of other protocols."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from protocol_page import example

from ringway.core.codes import Code
from ringway.core.frames import HEADER


@contextmanager
def stranger(answer: Callable[[bytes], bytes | None]) -> Iterator[str]:
    """Sends this answer to the first bytes of each connection; None closes it instead."""
    listener = socket.create_server(("127.0.0.1", 0))
    peers: list[socket.socket] = []

    def serve() -> None:
        with suppress(OSError):
            while True:
                peer, _ = listener.accept()
                peers.append(peer)
                said = answer(peer.recv(4096))
                if said is None:
                    peer.close()
                else:
                    peer.sendall(said)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
    finally:
        # The thread may have accepted a connection just now.
        while thread.is_alive():
            for end in (listener, *peers):
                with suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)
            thread.join(0.05)
        for end in (listener, *peers):
            end.close()


def reads_lines(answer: bytes) -> Callable[[bytes], bytes]:
    """A server that answers only after a line break."""
    return lambda heard: answer if b"\r\n" in heard else b""


def of_another_version(_: bytes) -> bytes:
    """The goodbye of a server that does not support the client's version."""
    sentence = b"this server speaks version 3"
    kind = example("goodbye")[4]
    return HEADER.pack(len(sentence), kind, 0, Code.UNSUPPORTED_VERSION, 0, 0) + sentence
