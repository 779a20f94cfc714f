"""Frames: a header of 16 bytes, then a body.

0        4     5       6       8        12        16
| length | kind | flags | code | stream | request | body ...
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass

from ringway.errors import ProtocolBroken

HEADER = struct.Struct("<IBBHII")
FRAME_BYTES_MAX = 1_048_576
"""The largest body of a frame."""


@dataclass(slots=True)
class Frame:
    """A received frame."""

    kind: int
    code: int
    request: int
    body: bytes
    stream: int = 0


def frame(kind: int, request: int, body: bytes = b"", stream: int = 0) -> bytes:
    """A request as a frame."""
    return HEADER.pack(len(body), kind, 0, 0, stream, request) + body


class FrameReader:
    """Splits a stream of bytes into frames. Keeps at most one incomplete frame."""

    def __init__(self) -> None:
        self._held = bytearray()

    def is_within_frame(self) -> bool:
        """Whether it has an incomplete frame."""
        return bool(self._held)

    def feed(self, received: bytes) -> Iterator[Frame]:
        """The complete frames. :class:`ProtocolBroken` if one is longer than allowed."""
        held = self._held
        held += received
        at = 0
        try:
            while len(held) - at >= HEADER.size:
                length, kind, _, code, stream, request = HEADER.unpack_from(held, at)
                if length > FRAME_BYTES_MAX:
                    raise ProtocolBroken(f"a frame of {length} bytes is longer than allowed")
                end = at + HEADER.size + length
                if end > len(held):
                    break
                body = bytes(held[at + HEADER.size : end])
                at = end
                yield Frame(kind, code, request, body, stream)
        finally:
            del held[:at]
