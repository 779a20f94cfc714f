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

_VARIABLE = "RINGWAY_HOLDS_FILE"

Holder = Callable[[], str | None]
"""Returns the :func:`value` for a message, unless that is settled."""
in_context: ContextVar[Holder | None] = ContextVar("held", default=None)
"""The job of a handler of ``work()``, or the message of a loop of ``consume()``."""
in_process: list[Holder] = []
"""The job of a worker process. It also counts for the threads that the job starts."""


def value(queue: int, sequence: int) -> str:
    """What the header ``ringway-holds`` says of a message. All values are equally long."""
    return f"{sequence:020} #{queue:020}"


_NO_JOB = value(0, 0)


def _in_file(path: str) -> str | None:
    """The job of a program under ``ringway work``. The file is empty before the first."""
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except OSError:
        return None


if _FILE := os.environ.get(_VARIABLE, ""):
    in_process.append(lambda: _in_file(_FILE))


class HeldFile:
    """Such a file for a Python worker, and for the programs that it starts."""

    def __init__(self, file: int) -> None:
        self._value = mmap.mmap(file, os.write(file, _NO_JOB.encode()))
        os.environ[_VARIABLE] = f"/proc/{os.getpid()}/fd/{file}"
        in_process[:] = [self._read]

    def name(self, held: str | None) -> None:
        """Names the next job, or none."""
        self._value[:] = (held or _NO_JOB).encode()

    def _read(self) -> str | None:
        held = self._value[:].decode()
        return None if held == _NO_JOB else held


def by_caller() -> list[str]:
    """The messages on which this thread or task works, with whichever client."""
    return [held for holder in (in_context.get(), *in_process) if holder and (held := holder())]
