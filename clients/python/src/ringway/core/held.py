"""The messages that the program holds, so that it cannot lose one by putting it again.

Such a put would be a duplicate of a job that is about to end. The server refuses it if the put
names the held message, whatever its connection. A worker process imports this module, so it imports
little.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple

_VARIABLE = "RINGWAY_HOLDS_FILE"


class Held(NamedTuple):
    """A leased message."""

    queue: str
    sequence: int


Holder = Callable[[], Held | None]
"""Returns the message, unless that is settled."""
in_context: ContextVar[Holder | None] = ContextVar("held", default=None)
"""The job of a handler of ``work()``, or the message of a loop of ``consume()``."""
in_process: list[Holder] = []
"""The job of a worker process. It also counts for the threads that the job starts."""


def _in_file(path: str) -> Held | None:
    """The job of a program under ``ringway work``. The file is empty before the first."""
    try:
        with open(path, encoding="utf-8") as file:
            sequence, queue = file.read().split(" ", 1)
        return Held(queue, int(sequence))
    except (OSError, ValueError):
        return None


if _FILE := os.environ.get(_VARIABLE, ""):
    in_process.append(lambda: _in_file(_FILE))


class HeldFile:
    """Such a file for the programs that a Python worker starts."""

    def __init__(self, file: int, queue: str) -> None:
        self._value = mmap.mmap(file, os.write(file, f"{0:020} {queue}".encode()))
        os.environ[_VARIABLE] = f"/proc/{os.getpid()}/fd/{file}"

    def name(self, sequence: str) -> None:
        """Names the next job."""
        self._value[:20] = sequence.zfill(20).encode()


def by_caller() -> list[Held]:
    """The messages on which this thread or task works, with whichever client."""
    return [held for holder in (in_context.get(), *in_process) if holder and (held := holder())]
