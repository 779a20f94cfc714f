"""The times of a wait for a job or a run. Its requests sleep in the server, if that can wait."""

from __future__ import annotations

from math import ceil, inf
from time import monotonic

from ringway.core.arguments import Seconds
from ringway.core.deadline import ANSWER_SECONDS, Deadline
from ringway.errors import RingwayError, is_outage

PAUSE_SECONDS = 0.002, 0.2
"""The first and the longest time between the beginnings of two requests."""
FIRST_SLEEP_MS = 100
"""The longest sleep before a wait learns that it has found its job."""
SLEEP_SECONDS = 60
"""The longest sleep of one request."""


class Waiting:
    """One wait, which may need many requests."""

    def __init__(self, timeout: Seconds | None) -> None:
        self._deadline = Deadline(timeout, inf)
        self._pause = PAUSE_SECONDS[0]
        self._asked = monotonic()

    def next_request(self) -> tuple[int, float]:
        """The milliseconds that a request may sleep, and its timeout in seconds."""
        self._asked, left = monotonic(), self._deadline.left()
        return ceil(min(left, SLEEP_SECONDS) * 1000), left + ANSWER_SECONDS

    def is_over(self) -> bool:
        """Whether the time is over."""
        return not self._deadline.left()

    def outlasts(self, error: RingwayError) -> bool:
        """Whether the wait continues after this error."""
        return is_outage(error) and not self.is_over()

    def pause(self) -> float:
        """Seconds until the next request."""
        pause = max(self._asked + self._pause - monotonic(), 0)
        self._pause = min(2 * self._pause, PAUSE_SECONDS[1])
        return min(pause, self._deadline.left())
