"""A call, and the put of its job, which expires when the caller stops waiting."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from math import inf
from time import monotonic
from typing import Any

from ringway.core import arguments, requests
from ringway.core.deadline import Deadline
from ringway.core.options import Options
from ringway.core.parts import Parts
from ringway.core.records import NewMessage
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Timer

STALE_SECONDS = 0.005
"""A put that is sent this long after it was made gets a new time to live."""
TTL_SECONDS_MAX = 365 * 86_400
"""That of a call without a deadline. The server looks for abandoned calls among expiring jobs."""


class Question:
    """``put`` stores the job in the queue with the id ``queue``. The job needs a deduplication id
    of its own. Its answer goes to the reply queue ``reply_to``, with the correlation ``key``."""

    def __init__(
        self,
        reply_to: str,
        key: bytes,
        queue: int,
        job: NewMessage,
        deadline: Deadline,
        parts: Parts,
        options: Options,
    ) -> None:
        self.key, self.queue, self.deadline, self.parts = key, queue, deadline, parts
        self.id = None if job.id is None else arguments.label(job.id, "id")
        self._reply_to = reply_to
        self.may_be_held = options.when_full == "hold"
        """Whether the queue lets a put wait for room. The time to live only starts after that."""
        self.timer: Timer | None = None
        self.may_be_stored = False
        self.placed: Placed | None = None
        self.is_withdrawn = False
        self._remembered_seconds = options.dedup_ids
        self._forgotten = inf
        """From when on the queue may not know the job of an earlier attempt."""
        self.put = requests.put(queue, [_record(job, deadline)])
        body = partial(_body, self.put.body, monotonic(), queue, job, deadline)
        self.put.renew = lambda _: body()
        self.put.unclaimed = (lambda _: self.withdrawal()) if self.may_be_held else None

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

    def withdrawal(self) -> Request[Any]:
        """The request that keeps the job from beginning, even if its put is still on its way."""
        call = {"reply_to": self._reply_to, "correlation": self.key.decode(), "id": self.id}
        return requests.control(self.queue, "withdraw", call)


def _body(first: bytes, made: float, queue: int, job: NewMessage, deadline: Deadline) -> bytes:
    is_fresh = monotonic() - made < STALE_SECONDS
    return first if is_fresh else requests.put_body(queue, [_record(job, deadline)])


def _record(job: NewMessage, deadline: Deadline) -> bytes:
    return replace(job, ttl=min(deadline.left() + 0.001, TTL_SECONDS_MAX)).record()
