"""A job in a pool, from its delivery until the server has its outcome."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from ringway.core import requests
from ringway.core.job import ATTEMPTS, REPLY_TO, SESSION, TIMEOUT, Job, Terms
from ringway.core.records import PAYLOAD_BYTES_MAX
from ringway.core.replies import Delivered, Settled
from ringway.core.requests import Request
from ringway.core.routing import partition_of_id
from ringway.core.ticket import Timer
from ringway.pool.channel import Channel
from ringway.pool.outcomes import Outcome, log_failure
from ringway.pool.settings import REQUEST_SECONDS, Settings

CANCELLED = "it was cancelled"
DRAINED = "it has not ended within the drain time"
CUT_SHORT = (
    "its pool had to stop at once: after a second signal or cancellation, or with its client"
)
Identity = tuple[int, int]
"""The id of a queue and a sequence."""


class Stage(Enum):
    """The progress of a run."""

    WAITING = auto()
    """For its payload, its key, a place, or the server's consent."""
    RUNNING = auto()
    SETTLING = auto()
    HELD = auto()
    """The server refuses its outcome for now."""
    OVER = auto()


@dataclass(slots=True, eq=False)
class Claim:
    """One delivery of a job."""

    queue: int
    lease: int
    index: int
    generation: int
    """How many subscriptions of the pool had ended before it arrived."""
    renewed: float
    continues: bool
    """Whether this pool has done the previous job of its session, if it has one."""
    is_announced: bool = False
    """Whether the server knows that the job has begun."""
    may_be_lost: bool = False
    """Whether the pool was silent for so long that another one may have the job by now."""

    def begin(self, settings: Settings, attempts: int, **fields: bool) -> Request[str]:
        """Tells the server that the job begins or runs."""
        terms = {"workers": settings.concurrency, "attempts_max": attempts}
        terms |= {"moves_sessions": True} if settings.move_sessions else {}
        return self._control("begin", index=self.index, **terms, **fields)

    def refuse(self) -> Request[str]:
        """Tells the server that this pool cannot run the job."""
        return self._control("refuse", index=self.index)

    def give_back(self) -> Request[Settled]:
        """Returns the job, so that its delivery does not count."""
        return requests.not_begun(self.queue, self.lease, range(self.index, self.index + 1))

    def name_handlers(self, tasks: dict[str, str]) -> Request[bool]:
        """Tells the server the failure handlers of the pool's tasks."""
        return self._control("handlers", tasks=tasks)

    def _control(self, name: str, **fields: object) -> Request[Any]:
        request = requests.control(self.queue, name, {"lease": self.lease, **fields})
        request.partition = partition_of_id(self.lease)
        return request


class Run:
    """If its lease is lost and the job is delivered again, the run continues under the new claim,
    so that the job does not run twice."""

    job: Job
    outcome: Outcome

    def __init__(self, claim: Claim, delivered: Delivered) -> None:
        self.identity: Identity = claim.queue, delivered.sequence
        self.claim = claim
        self.stage = Stage.WAITING
        self.deliveries = delivered.deliveries
        self.record = record = delivered.record
        self.checksum = hash((record.payload, record.key, record.blob, *record.headers))
        """A server that has started from a backup gives an identity to another job."""
        self._headers = dict(self.record.headers)
        self.key = self.record.key or self._headers.get(SESSION)
        self.has_caller = REPLY_TO in self._headers
        self.has_own_limit = ATTEMPTS in self._headers
        self.terms = Terms()
        """Those of its task or its pool. The attempts are 0 if the job has a limit of its own."""
        self.place: int | None = None
        self.began = 0.0
        self.timer: Timer | None = None
        """Ends the run at its time limit."""
        self.stop_reason = ""
        """Why the handler was told to stop. Any thread may read this."""

    @property
    def may_be_last(self) -> bool:
        """Whether this attempt can be the last one, apart from the limit of the queue."""
        own = _number(self._headers.get(ATTEMPTS))
        return self.deliveries > 1 or (own <= 1 if self.has_own_limit else self.terms.attempts == 1)

    async def download(self, channel: Channel) -> None:
        """Fetches a payload that has not come with the delivery."""
        record, whole = self.record, bytearray()
        assert record.blob, "only such a run is asked"
        blob, length = record.blob
        while left := length + record.trailer - len(whole):
            size = min(left, PAYLOAD_BYTES_MAX)
            request = requests.download(self.claim.queue, blob, len(whole), size)
            whole += await channel.ask(request, REQUEST_SECONDS)
        if record.trailer:
            record.add_trailer(bytes(whole[length:]))
        record.payload, record.blob = bytes(memoryview(whole)[:length]), None

    def make_job(
        self,
        progress: Callable[[Run, bytes | str], None],
        terms_of: Callable[[Job], Terms],
        settings: Settings,
    ) -> None:
        """Makes the job for the handler. Its own limits replace those of its task and its pool."""
        record = self.record
        fields: dict[str, Any] = {
            "job": 0,
            "sequence": self.identity[1],
            "deliveries": self.deliveries,
            "payload": "",
            "headers_base64": {name: b64encode(value) for name, value in record.headers},
        }
        if self.claim.continues and self._headers.get(SESSION):
            fields["continues_session"] = True
        if record.key is not None:
            fields["key_base64"] = b64encode(record.key)
        self.job = Job(fields, lambda _, text: progress(self, text), self._is_stopped)
        self.job.payload = record.payload
        terms = terms_of(self.job)
        self.terms = Terms(
            terms.is_async,
            0 if self.has_own_limit else terms.attempts or settings.attempts,
            _number(self._headers.get(TIMEOUT)) / 1000 or terms.timeout or settings.timeout,
        )

    def log_failure(self, text: str) -> None:
        """Logs a failure that its handler has not raised."""
        log_failure(self.identity[1], self.record.id, self.deliveries, text)

    def release(self) -> None:
        """Breaks the cycle with its job, so that the payload is freed at once."""
        vars(self).pop("job", None)

    def _is_stopped(self, _: int) -> bool:
        return bool(self.stop_reason)


def _number(header: bytes | None) -> int:
    """The decimal number in a header, or else 0. Any producer can write a header."""
    return int(header) if header and header.isdigit() and len(header) <= 20 else 0
