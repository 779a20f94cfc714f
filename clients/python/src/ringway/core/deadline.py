"""The deadline of a call, which may need several requests."""

from __future__ import annotations

from time import monotonic

from ringway.core import arguments
from ringway.core.arguments import Seconds

ANSWER_SECONDS = 1.5
"""How long the server may take to answer, in addition to the time that it was asked to wait."""


class Deadline:
    """The deadline after ``timeout`` seconds, or after the client's ``default``.

    The default is extended by the time for which the server was asked to wait.
    """

    __slots__ = ("_end", "_is_default")

    def __init__(self, timeout: Seconds | None, default: float) -> None:
        seconds = default if timeout is None else arguments.forever(timeout, "timeout")
        self._end = monotonic() + seconds
        self._is_default = timeout is None

    @property
    def is_default(self) -> bool:
        """Whether the program has given no timeout."""
        return self._is_default

    def end(self, wait: float) -> float:
        """The monotonic time at which :meth:`left` runs out for a request that begins now."""
        return max(self._end, monotonic()) + wait if wait and self._is_default else self._end

    def left(self, wait: float = 0) -> float:
        """Seconds for a request that the server answers after up to ``wait`` seconds."""
        return max(self._end - monotonic(), 0) + (wait if self._is_default else 0)


Timeout = Seconds | Deadline | None
"""Seconds, the deadline of a call in progress, or None for the client's default."""
