"""The end of an attempt: from the result or the exception of a handler to its request."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass
from typing import Literal

from ringway.core import arguments, requests
from ringway.core.job import CannotRun, Job, Postpone, Reject, Retry
from ringway.core.replies import Settled
from ringway.core.requests import Request
from ringway.core.routing import partition_of_id
from ringway.worker import answers

log = logging.getLogger("ringway")
RESULT_BYTES_MAX = 1_000_000
"""The longest result that a caller can get."""
DELAY_SECONDS_MAX = (requests.REJECT - 1) // 1000
"""The longest delay that the protocol can express: 49.7 days."""


@dataclass(slots=True)
class Outcome:
    """``text`` is the result or the error. Without a ``delay``, the queue's back-off applies."""

    kind: Literal["done", "failed", "rejected", "postponed", "refused"]
    text: bytes = b""
    traceback: bytes = b""
    delay: float | None = None
    asks_for_retry: bool = False
    """A call runs again only then, or if it has a delay or a limit of attempts."""

    @property
    def is_final(self) -> bool:
        """Whether the job must not run again. The next delivery of any other job is its retry."""
        return self.kind in ("done", "rejected")

    def request(self, queue: int, lease: int, index: int, attempts: int) -> Request[Settled]:
        """The request that stores it. ``attempts`` is the limit of the task or the pool, or 0."""
        if self.kind == "done":
            return requests.done(queue, lease, index, self.text)
        if self.kind == "postponed":
            request = requests.postpone(queue, lease, index, arguments.milliseconds(self.delay, ""))
            request.partition = partition_of_id(lease)
            return request
        retry = self.kind != "rejected"
        error = self.text, self.traceback
        attempts = attempts or answers.ANY_DELIVERIES * self.asks_for_retry
        return requests.failed(queue, lease, index, *error, self.delay, retry, attempts)


def of_result(job: Job, value: object) -> Outcome:
    """The outcome of a handler that has returned. Raises if the value is no result."""
    result = answers.result_bytes(value)
    if len(result) > RESULT_BYTES_MAX and job.has_caller:
        raise Reject(f"the result has {len(result)} bytes, and a call can get 1 MB")
    # Without a caller, the server keeps only the length of a long result.
    return Outcome("done", result[:RESULT_BYTES_MAX])


def of_error(job: Job, raised: BaseException, stop_reason: str = "") -> Outcome:
    """The outcome of a handler that has raised, which is also logged."""
    error = answers.inner(raised)
    delay = getattr(error, "delay", None) if isinstance(error, Retry | Postpone) else None
    delay = job.retry_delay if delay is None else delay
    delay = None if delay is None else min(delay, DELAY_SECONDS_MAX)
    if isinstance(error, Postpone):
        return Outcome("postponed", b"it was postponed", delay=delay)
    was_stopped = stop_reason and not isinstance(error, Exception)
    summary = stop_reason if was_stopped else answers.summary(error)
    whole = answers.printable("".join(answers.explain(raised).format()))
    is_planned = was_stopped or isinstance(error, Reject | Retry)
    if not (is_refused := isinstance(error, CannotRun)):
        log_failure(job.sequence, job.id, job.deliveries, summary if is_planned else whole.rstrip())
    return Outcome(
        "refused" if is_refused else "rejected" if isinstance(error, Reject) else "failed",
        answers.printable(job.error_text or summary)[: answers.TEXT_CHARACTERS_MAX].encode(),
        whole[-answers.TEXT_CHARACTERS_MAX :].encode(),
        delay,
        isinstance(error, Retry),
    )


def log_failure(sequence: int, id: str | None, attempt: int, text: str) -> None:
    """Logs that a job has failed. Python adds no time unless the program has set logging up."""
    now = "" if log.hasHandlers() else time.strftime("%Y-%m-%dT%H:%M:%SZ ", time.gmtime())
    name = "" if id is None else f" ({id!r})"
    log.warning("%sjob %d%s in attempt %d has failed: %s", now, sequence, name, attempt, text)
