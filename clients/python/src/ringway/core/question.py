"""A call, and the put of its job, which expires when the caller stops waiting."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from math import inf
from time import monotonic
from typing import Any

from ringway.core import requests
from ringway.core.deadline import Deadline
from ringway.core.options import Options
from ringway.core.parts import Parts
from ringway.core.records import NewMessage
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Timer

STALE_SECONDS = 0.005
"""A put that is sent this long after it was made gets a new time to live."""


class Question:
    """``put`` stores the job in the queue with the id ``queue``. The job needs a deduplication id
    of its own."""

    def __init__(
        self,
        key: bytes,
        queue: int,
        job: NewMessage,
        deadline: Deadline,
        parts: Parts,
        options: Options,
    ) -> None:
        self.key, self.queue, self.deadline, self.parts = key, queue, deadline, parts
        self.may_be_held = options.when_full == "hold"
        """Whether the queue lets a put wait for room. The time to live only starts after that."""
        self.timer: Timer | None = None
        self.may_be_stored = False
        self.placed: Placed | None = None
        self.is_given_up = False
        self._remembered_seconds = options.dedup_ids
        self._forgotten = inf
        """From when on the queue may not know the job of an earlier attempt."""
        self.put = requests.put(queue, [_record(job, deadline)])
        body = partial(_body, self.put.body, monotonic(), queue, job, deadline)
        self.put.renew = lambda _: body()
        self.put.unclaimed = self.removal if self.may_be_held else None

    def done(self) -> bool:
        """Whether it has its result or its error."""
        return self.parts.end is not None

    def begin_attempt(self) -> bool:
        """Limits the repeats of ``put``. Returns False if it could store the job twice now."""
        now = monotonic()
        if not self.may_be_stored:
            self._forgotten = now + self._remembered_seconds
        self.put.repeat_for = self._forgotten - now
        return now < self._forgotten

    def removal(self, placed: Placed) -> Request[Any] | None:
        """The request that removes a job whose caller has given up. A running job stays."""
        is_late = self.is_given_up and placed.runs
        return requests.remove(self.queue, placed.sequence) if is_late else None


def _body(first: bytes, made: float, queue: int, job: NewMessage, deadline: Deadline) -> bytes:
    is_fresh = monotonic() - made < STALE_SECONDS
    return first if is_fresh else requests.put_body(queue, [_record(job, deadline)])


def _record(job: NewMessage, deadline: Deadline) -> bytes:
    seconds = deadline.left()
    return replace(job, ttl=None if seconds == inf else seconds + 0.001).record()
