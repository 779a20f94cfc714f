"""Reads the fields of a reply's body."""

from __future__ import annotations

import struct
from functools import cache
from typing import Any

from ringway.errors import ProtocolBroken


@cache
def _layout(layout: str) -> struct.Struct:
    return struct.Struct("<" + layout)


class Fields:
    """The body of a reply, read from its start.

    ``repeated`` means that the request was sent again after a lost connection. Messages that the
    reply reports as settled before may have been settled by the first attempt.
    """

    __slots__ = ("_at", "_body", "repeated")

    def __init__(self, body: bytes, repeated: bool = False) -> None:
        self._body = body
        self._at = 0
        self.repeated = repeated

    def take(self, layout: str) -> tuple[Any, ...]:
        """The next numbers, in a layout of :mod:`struct` without its byte order."""
        numbers = _layout(layout)
        try:
            values = numbers.unpack_from(self._body, self._at)
        except struct.error as error:
            raise ProtocolBroken("a reply ends too early") from error
        self._at += numbers.size
        return values

    def number(self, layout: str) -> int:
        """The next number."""
        value: int = self.take(layout)[0]
        return value

    def piece(self, length: int) -> bytes:
        """The next ``length`` bytes."""
        start, self._at = self._at, self._at + length
        if self._at > len(self._body):
            raise ProtocolBroken("a reply ends too early")
        return self._body[start : self._at]

    def text(self, length: int) -> str:
        """The next ``length`` bytes, as text."""
        return self.piece(length).decode("utf-8", "replace")

    def rest(self) -> bytes:
        """The remaining bytes."""
        return self.piece(len(self._body) - self._at)
