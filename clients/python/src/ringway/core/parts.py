"""The parts of an answer: messages about the progress of a job, and its result."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from ringway.core.replies import Delivered
from ringway.core.ticket import Waiter
from ringway.errors import ConnectionLost, Fate, JobCancelled, JobFailed, TooLarge

PARTS = "ringway-parts"
"""The header of a request that accepts an answer in several parts."""
PART = "ringway-part"
"""The header of a part that is not the result, or not the end of it."""
ATTEMPT = "ringway-attempt"
"""The header of a part that is not from the first attempt."""
_CANCELLED = b"it was cancelled"


@dataclass(frozen=True, slots=True)
class Part:
    """What a job has sent to its caller."""

    payload: bytes
    is_result: bool
    """Whether this is the result, which comes last."""
    attempt: int = 1
    """The attempt of the job that has sent it. A further one sends its progress anew."""


class Parts:
    """Joins the answer to one call, and keeps it. It belongs to the loop of the connections.

    The first result or error is final: a job that ran twice may send another one.
    """

    def __init__(self, has_progress: bool) -> None:
        self.end: Part | Exception | None = None
        """The result or the error."""
        self.has_progress = has_progress
        self._progress: deque[Part] = deque()
        self._pieces: list[bytes] = []
        self._seen: set[tuple[int, bytes | None]] = set()
        self._waiters: deque[Waiter] = deque()

    def add(self, message: Delivered, headers: dict[str, bytes]) -> None:
        """Adds a message with these headers, unless it has come before."""
        kind, number = headers.get(PART), headers.get(ATTEMPT, b"")[:10]
        attempt = int(number) if number.isdigit() else 1
        if self.end is not None or (message.sequence, kind) in self._seen:
            return
        self._seen.add((message.sequence, kind))
        payload = message.record.payload
        if message.record.blob:
            sentence = "the worker has put an answer of over 64 KiB: it has to use reply()"
            self.end = TooLarge(sentence, Fate.UNKNOWN)
        elif kind is None:
            self.end = Part(b"".join([*self._pieces, payload]), True, attempt)
            self._pieces.clear()
        elif kind == b"more":
            self._pieces.append(payload)
        elif kind == b"failed":
            failure = JobCancelled if payload == _CANCELLED else JobFailed
            self.end = failure(payload.decode(errors="replace") or "its worker gave no reason")
        elif kind == b"progress" and self.has_progress:
            self._progress.append(Part(payload, False, attempt))
        self._serve()

    def interrupt(self) -> None:
        """Notes that messages of the reply queue were lost. A result that has begun is incomplete
        then."""
        self._seen.clear()
        if self._pieces:
            self.fail(ConnectionLost("the reply queue has lost a part of the result"))

    def fail(self, error: Exception) -> None:
        """Notes that no more parts follow."""
        if self.end is None:
            self.end = error
            self._serve()

    def next(self, waiter: Waiter) -> None:
        """Answers with the next part, when there is one. All waiters get the result or error."""
        self._waiters.append(waiter)
        self._serve()

    def put_back(self, part: Part) -> None:
        """Takes a part back whose caller was cancelled."""
        if not part.is_result:
            self._progress.appendleft(part)
            self._serve()

    def _serve(self) -> None:
        while self._waiters and (self._progress or self.end is not None):
            waiter = self._waiters.popleft()
            if waiter.done():
                continue
            if self._progress:
                waiter.set_result(self._progress.popleft())
            elif isinstance(self.end, Part):
                waiter.set_result(self.end)
            else:
                waiter.set_exception(self.end)
