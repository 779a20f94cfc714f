"""The partition of a name or an id, and the part of a spread queue for a request."""

from __future__ import annotations

import os
from functools import lru_cache
from time import monotonic

_TURN_MESSAGES = 64
"""A part gets so many messages before the next one, so that single puts can share their sends."""
_ROOM_MESSAGES, _ROOM_BYTES = 64, 1 << 20
"""Each part has its own limits, so it gets only one of them for so much room."""
_PUTS_BETWEEN, _SECONDS_BETWEEN = 256, 2
"""A queue can be spread later, so a client asks again after many puts and some time."""


def partition_of_id(number: int) -> int:
    """The partition of a queue, a lease, a subscription or a blob."""
    return number >> 24 & 0xFF


@lru_cache(maxsize=4096)
def partition_of_name(name: str, partitions: int) -> int:
    """The partition, out of so many, that owns a queue with this name."""
    base = name.encode()
    while base.endswith(b".dead") and len(base) > 5:
        base = base[:-5]
    digest = 0xCBF29CE484222325
    for byte in base:
        digest = (digest ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return (digest ^ digest >> 32) % partitions


def part_to_take_from(last: tuple[int, int], sequence: int) -> tuple[int, int]:
    """The part for the next take after a message, and the priority that it has delivered last.

    The server asks other parts now and then. If it does so twice, the last one is empty.
    """
    part, priority = sequence >> 52 & 0xFF, sequence >> 60
    return (last[0], 0) if part != last[0] and priority < last[1] else (part, priority)


def any_part() -> int:
    """A number with which clients choose different parts, also after a fork."""
    return int.from_bytes(os.urandom(3), "little")


class Spreading:
    """Lets the parts of a queue take turns. Threads may share it: any part is correct."""

    __slots__ = ("_asked", "_left", "_puts", "_turn", "in_flight")

    def __init__(self) -> None:
        self._turn = self._left = self._puts = 0
        self._asked = monotonic()
        self.in_flight: list[None] = []
        """An item for each put that later ones must not overtake."""

    def next_part(self, messages: int, messages_max: int, bytes_max: int) -> int:
        """The number of the turn in which these messages are put into parts with such limits."""
        if self._left <= 0 and not self.in_flight:
            self._turn += 1
            self._left = min(
                _TURN_MESSAGES, messages_max // _ROOM_MESSAGES, bytes_max // _ROOM_BYTES
            )
        self._left -= messages
        return self._turn

    def count_put(self) -> bool:
        """Returns whether it is time to ask for the number of parts again."""
        self._puts += 1
        if self._puts < _PUTS_BETWEEN or monotonic() < self._asked + _SECONDS_BETWEEN:
            return False
        self._puts, self._asked = 0, monotonic()
        return True
