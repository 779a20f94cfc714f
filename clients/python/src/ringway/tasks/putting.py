"""Stores one job once, although connections break and servers restart or fail over.

A put whose reply is lost may have been stored, and its job may even have finished. A queue with
deduplication recognises a repeat. Otherwise the queue is asked for the job, and the put is repeated
only if the queue would still know that job. The first put can also arrive after its repeat, for
example from a host that was frozen. So each copy names the one outcome of its id that it may
replace, and the server refuses the copy that finds another.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from ringway.core import requests
from ringway.core.control import JobDetails, read_job
from ringway.core.job import TASK
from ringway.core.records import AFTER, BATCH_BYTES_MAX, PAYLOAD_BYTES_MAX, NewMessage, job_record
from ringway.core.ticket import Callback, Waiter
from ringway.core.waiting import Waiting
from ringway.errors import (
    Conflict,
    ConnectFailed,
    ConnectionLost,
    Fate,
    NoSuchBlob,
    NoSuchHost,
    NoSuchJob,
    NoSuchQueue,
    NotRingway,
    RingwayError,
    Unreachable,
    is_outage,
)

if TYPE_CHECKING:
    from ringway.blocking import Queue
    from ringway.tasks.outlet import ServerOutlet

CHANGES_MAX = 8
"""How often a put begins again because its queue was deleted, or another job has used its id."""
BATCH_JOBS_MAX = 1000
"""The jobs of one request. After a lost reply, each of them costs a round trip."""
_IDS_BYTES = 600
"""The most that the two ids of a job add to its record."""
_JITTER_SECONDS = 0.002
"""The server computes the time of a put from two clocks, so two replies can differ by this."""


@dataclass(frozen=True, slots=True)
class NewJob:
    """A job that is to be put. ``attributes`` are further arguments of :meth:`Queue.put`."""

    payload: str
    id: str
    attributes: dict[str, Any]
    has_random_id: bool
    """If so, any job with this id is this job."""

    def message(self) -> NewMessage:
        """The job as a message."""
        return NewMessage(self.payload, id=self.id, **self.attributes)


class _Unsafe(Exception):
    """A repeat could store the job twice."""


class Putting:
    """One put with its repeats. It ends within the timeout of the client."""

    def __init__(self, outlet: ServerOutlet, job: NewJob) -> None:
        self._outlet, self._job = outlet, job
        self._began = time.monotonic()
        self._deadline = outlet.client.carrier.engine.deadline(None)
        self._timeout: float | None = None
        """The time that is left. The first attempt has the default, which a full queue extends."""
        self._token = os.urandom(12).hex()
        self._earlier: JobDetails | None = None
        """The job that had the id before this put."""
        self._knows_earlier = job.has_random_id
        self._doubt: RingwayError | None = None
        """The error of the first attempt that may have been stored."""
        self._remembered_seconds = 0.0
        """For how long the queue would know the job of that attempt."""

    def continue_from(self, batch: _Batch) -> Putting:
        """Makes this the repeat of a batch that had the job."""
        self._token, self._doubt = batch.token, batch.doubt
        if batch.earlier is not None:
            self._earlier, self._knows_earlier = batch.earlier.get(self._job.id), True
        if batch.doubt:
            self._began, self._remembered_seconds = batch.began, batch.track_seconds
        return self

    def run(self) -> bool:
        """Returns whether an unfinished job had the id. An error has the id as its ``job_id``."""
        waiting, changes = Waiting(None), 0
        while True:
            try:
                if (duplicate := self._attempt()) is not None:
                    return duplicate
                error: RingwayError = Conflict("other jobs keep using this id: choose another one")
            except _Unsafe as unsafe:
                raise self._explained(ConnectionLost(str(unsafe))) from None
            except RingwayError as failure:
                error = failure
                if isinstance(error, NoSuchQueue):
                    self._outlet.forget_queue()
                elif not self._outlasts(error):
                    raise self._explained(error) from None
            changes += not is_outage(error)
            time.sleep(waiting.pause())
            self._timeout = self._deadline.left()
            if changes > CHANGES_MAX or not self._timeout:
                raise self._explained(error)

    def _attempt(self) -> bool | None:
        """Returns whether the job is a duplicate, or None if the put has to begin again."""
        queue = self._outlet.queue(self._timeout)
        if self._doubt:
            found = self._find(queue)
            # Only the server can tell whether this put repeats the job that had its id.
            if not self._is_kept_out(found):
                if self._is_stored(found):
                    return self._was_taken()
                self._check_repeat(queue, self._doubt, found)
        elif not self._knows_earlier:
            self._earlier, self._knows_earlier = self._find(queue), True
        try:
            return self._put(queue)
        except Conflict:
            if self._is_kept_out(found := self._find(queue)):
                raise
            if (self._doubt or self._job.has_random_id) and self._is_stored(found):
                return self._was_taken()
            if self._doubt or _end_ms(found) in (0, _end_ms(self._earlier)):
                raise
            self._earlier = found
            return None

    def _put(self, queue: Queue) -> bool:
        job, engine = self._job, self._outlet.client.carrier.engine
        losses, track_seconds = engine.losses, self._outlet.track_seconds
        condition = _condition(self._earlier, self._token, job.id)
        try:
            placed = queue.put(
                job.payload, id=job.id, dedup_id=condition, timeout=self._timeout, **job.attributes
            )
        except RingwayError as error:
            if error.fate is Fate.UNKNOWN and not self._doubt:
                self._doubt, self._remembered_seconds = error, track_seconds
            raise
        was_interrupted = losses != engine.losses
        if was_interrupted:
            # A restart may have lost the queue, which the put has then declared without tracking.
            with suppress(RingwayError):  # the job is stored, and the next put tries again
                self._outlet.queue(self._deadline.left())
        # In a queue with deduplication the client repeats by itself, and so meets its own job.
        may_be_repeat = self._doubt or was_interrupted or job.has_random_id
        return placed.duplicate and (self._was_taken() or not may_be_repeat)

    def _find(self, queue: Queue) -> JobDetails | None:
        try:
            return read_job(queue.control("show", self._job.id, self._timeout))
        except NoSuchJob:
            return None

    def _was_taken(self) -> bool:
        """Whether an unfinished job had the id when this put began."""
        return _is_unfinished(self._earlier)

    def _is_kept_out(self, found: JobDetails | None) -> bool:
        """Whether the job that had the id when this put began is still unfinished."""
        earlier = self._earlier
        if not (earlier and found and self._was_taken() and _is_unfinished(found)):
            return False
        return found.put <= earlier.put + _JITTER_SECONDS

    def _is_stored(self, found: JobDetails | None) -> bool:
        """Whether a job is that of this put, or one of which this put was a duplicate."""
        if found is None or (found.finished and _end_ms(found) == _end_ms(self._earlier)):
            return False
        earlier = self._earlier
        if earlier and earlier.state == "cancelling" and found.put <= earlier.put + _JITTER_SECONDS:
            return False  # a job that is being cancelled absorbs no put
        wanted = self._job.attributes
        task, tenant = wanted["headers"][TASK], wanted.get("tenant")
        return found.task in (None, task) and tenant in (None, found.tenant)

    def _check_repeat(self, queue: Queue, doubt: RingwayError, found: JobDetails | None) -> None:
        """Raises unless the absence of the job shows that the doubtful attempt stored nothing."""
        if found and found.finished and self._earlier and not self._earlier.finished:
            self._earlier = found  # the job that has kept the put out has ended
        tracked = min(
            self._remembered_seconds, self._outlet.tracked_ms(queue, self._timeout) / 1000
        )
        deduplicated = queue.describe_once(self._timeout).options.dedup
        if time.monotonic() - self._began >= max(tracked, deduplicated):
            raise _Unsafe(
                f"{doubt}. The job was not put again, since it may have finished, and the queue"
                f" would not know that: run `ringway queue alter {queue.name} --track 1d`"
            )

    def _outlasts(self, error: RingwayError) -> bool:
        """Whether the put continues after an error."""
        if self._outlet.has_connected:
            return is_outage(error) or isinstance(error, NoSuchBlob)  # a restart ends uploads
        # A process can start during a restart, but a wrong address should not look like a hang.
        if isinstance(error, Unreachable):
            return time.monotonic() - self._began < self._outlet.connect_seconds
        is_wrong = isinstance(error, NoSuchHost | NotRingway) or type(error) is ConnectFailed  # TLS
        return is_outage(error) and not is_wrong

    def _explained(self, error: RingwayError) -> RingwayError:
        if self._doubt:
            error.fate = Fate.UNKNOWN
        elif error.fate is Fate.UNKNOWN:  # the fate of a question, not of the put
            error.fate = Fate.NOT_SENT
        error.job_id = self._job.id
        return error


def put_all(outlet: ServerOutlet, jobs: Sequence[NewJob]) -> list[bool]:
    """Puts jobs in their order, and returns for each whether it was a duplicate.

    A batch gets one attempt. If that fails, its jobs continue one by one, with the rules for a
    repeat. The first job that fails ends this: its error has it and all later ones as ``unstored``.
    """
    duplicates: list[bool] = []
    batch: _Batch | None = None
    try:
        for batch in _batches(outlet, jobs):
            if stored := batch.attempt():
                duplicates += stored
                continue
            for job in batch.jobs:
                duplicates.append(Putting(outlet, job).continue_from(batch).run())
    except RingwayError as error:
        skipped = type(error)(error.args[0], Fate.NOT_SENT)
        doubtful = {job.id for job in batch.jobs} if batch and batch.doubt else ()
        first, *later = (job.id for job in jobs[len(duplicates) :])
        error.unstored = {first: error} | {id: error if id in doubtful else skipped for id in later}
        raise
    return duplicates


class _Batch:
    """Jobs that share a request, each with the empty record of its attributes and its payload."""

    def __init__(self, outlet: ServerOutlet) -> None:
        self.jobs: list[NewJob] = []
        self.parts: list[tuple[bytes, bytes]] = []
        self.size = 0
        self.token = os.urandom(12).hex()
        self.earlier: dict[str, JobDetails] | None = None
        """The jobs that had the ids before, once that is known."""
        self.doubt: RingwayError | None = None
        self.began = self.track_seconds = 0.0
        self._outlet = outlet

    def attempt(self) -> list[bool] | None:
        """Returns whether each job was a duplicate, or None after an error."""
        if len(self.jobs) == 1:  # also each job whose payload needs an upload
            return None
        outlet, engine = self._outlet, self._outlet.client.carrier.engine
        try:
            queue = outlet.queue()
            self.earlier = earlier = self._find_earlier(queue)
        except RingwayError:
            return None
        records = [
            job_record(like, payload, job.id, _condition(earlier.get(job.id), self.token, job.id))
            for job, (like, payload) in zip(self.jobs, self.parts, strict=True)
        ]
        losses, self.began, self.track_seconds = (
            engine.losses,
            time.monotonic(),
            outlet.track_seconds,
        )
        try:
            placed = queue.put_records(records)
        except RingwayError as error:
            self.doubt = error if error.fate is Fate.UNKNOWN else None
            return None
        if was_interrupted := losses != engine.losses:
            with suppress(RingwayError):  # as after the put of one job
                outlet.queue()
        known = (run.outcome == "duplicate" for run in placed.runs for _ in range(run.length))
        return [
            is_known
            and (_is_unfinished(earlier.get(job.id)) or not (was_interrupted or job.has_random_id))
            for job, is_known in zip(self.jobs, known, strict=True)
        ]

    def _find_earlier(self, queue: Queue) -> dict[str, JobDetails]:
        """Asks for all ids that the program has chosen, in one round trip."""
        left = {job.id for job in self.jobs if not job.has_random_id}
        found: dict[str, JobDetails] = {}
        if not left:
            return found
        number, carrier = queue.confirm(), self._outlet.client.carrier

        def note(waiter: Waiter, id: str, reply: Any) -> None:
            left.remove(id)
            if waiter.done():
                return
            if not isinstance(reply, Exception):
                found[id] = read_job(reply)
            elif not isinstance(reply, NoSuchJob):
                return waiter.set_exception(reply)
            if not left:
                waiter.set_result(None)

        def ask(waiter: Waiter) -> None:
            for id in list(left):
                ended = partial(note, waiter, id)
                show = requests.control(number, "show", id)
                carrier.engine.start(show, None, Callback(ended, ended))

        carrier.wait(ask, lambda _: None)
        return found


def _batches(outlet: ServerOutlet, jobs: Sequence[NewJob]) -> Iterator[_Batch]:
    """Encodes all jobs before the first batch, so that a wrong attribute stores nothing."""
    batches, likes, ids = [_Batch(outlet)], dict[int, bytes](), set[str]()
    for job in jobs:
        if (like := likes.get(id(job.attributes))) is None:  # most jobs share their attributes
            message = NewMessage(**job.attributes)
            message.check()
            like = likes[id(job.attributes)] = message.record()
        payload, batch = job.payload.encode(), batches[-1]
        size = len(like) + _IDS_BYTES + len(payload)
        size = size if len(payload) <= PAYLOAD_BYTES_MAX else BATCH_BYTES_MAX
        is_full = batch.size + size > BATCH_BYTES_MAX or len(batch.jobs) == BATCH_JOBS_MAX
        if is_full or job.id in ids:  # the second job with an id has to find the first one
            batches.append(batch := _Batch(outlet))
            ids.clear()
        batch.jobs.append(job)
        batch.parts.append((like, payload))
        batch.size += size
        ids.add(job.id)
    return (batch for batch in batches if batch.jobs)


def _condition(earlier: JobDetails | None, token: str, id: str) -> str:
    """The deduplication id of a put. The jobs of a batch share their token."""
    return f"{AFTER}{_end_ms(earlier)}-{token}{id}"


def _is_unfinished(job: JobDetails | None) -> bool:
    return job is not None and not job.finished and job.state != "cancelling"


def _end_ms(job: JobDetails | None) -> int:
    """When a job has finished, or 0."""
    return round(job.ended * 1000) if job and job.ended else 0
