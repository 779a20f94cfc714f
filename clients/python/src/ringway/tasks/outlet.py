"""The destination of the jobs of :class:`ringway.Tasks`: their queue, prepared at its first use."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from ringway.blocking import Call, JobHandle, Queue, connect
from ringway.core import arguments, requests
from ringway.core.arguments import Label
from ringway.core.calls import read_result
from ringway.core.control import JobDetails
from ringway.core.deadline import ANSWER_SECONDS, Timeout
from ringway.core.parts import Part
from ringway.core.records import PAYLOAD_BYTES_MAX, NewMessage, Record
from ringway.core.replies import State
from ringway.errors import Forbidden, NoSuchGroup, NoSuchQueue, RingwayError, TooLarge
from ringway.network.settings import Settings
from ringway.tasks.putting import NewJob, Putting, put_all

if TYPE_CHECKING:
    from ringway.tasks.app import Tasks

log = logging.getLogger("ringway")

LEASED_PAGES_MAX = 16
"""Pages in which the message of a running job is looked for. Leases are not in its order."""
_PRIORITY_BITS = 7 << 60
"""The cursor of ready messages is a sequence with these bits inverted."""
_BROWSED: dict[str, tuple[State, ...]] = {
    "scheduled": ("scheduled", "delayed"),
    "waiting": ("ready", "blocked"),
    "retrying": ("delayed", "ready"),
    "running": ("leased",),
    "cancelling": ("leased",),
    "dead": ("ready",),
}
"""The states that the message of a job can have."""


class Outlet(Protocol):
    """A queue of the server, or its substitute in :mod:`ringway.testing`."""

    def queue(self) -> Queue:
        """The queue, ready for jobs."""

    def exists(self) -> bool:
        """Whether there is such a queue. Each other method declares it."""

    def check(self, job: NewJob) -> None:
        """Raises if the job's attributes or its size would be refused. It stores nothing."""

    def put(self, job: NewJob) -> bool:
        """Puts a job, and returns whether it was a duplicate."""

    def put_many(self, jobs: Sequence[NewJob]) -> list[bool]:
        """Puts jobs in their order, and returns for each whether it was a duplicate."""

    def call(self, job: NewJob, timeout: Timeout) -> Iterable[Part]:
        """Puts a job whose caller waits for its progress and its result."""

    def job(self, id: Label) -> JobHandle[Any]:
        """The job with this id."""

    def message(self, job: JobDetails) -> Record | None:
        """The message of an unfinished or dead job, if it is still there and may be read."""


class ServerOutlet:
    """The client of one process. Threads can share it, since preparing twice does no harm."""

    def __init__(self, app: Tasks, track_ms: int, connection: dict[str, Any]) -> None:
        self.name, self.app = app.name, app
        self.client = connect(**connection)
        self.connect_seconds = arguments.forever(
            connection.get("connect_timeout", Settings.connect_timeout), "connect_timeout"
        )
        self.has_connected = False
        self.track_seconds = 0.0
        """For how long the queue kept outcomes when it was last prepared."""
        self._track_ms = track_ms
        self._connection = connection
        self._accepted_bytes = PAYLOAD_BYTES_MAX
        """The size up to which payloads are known to fit."""
        self._queue = Queue(self.client, app.name, True)
        self._prepared = 0
        """The id of the queue when it was prepared. It changes if a restart loses the queue."""
        self._losses = -1

    def queue(self, timeout: Timeout = None) -> Queue:
        """The queue, ready for jobs."""
        queue, losses = self._queue, self.client.carrier.engine.losses
        if losses != self._losses:
            prepared = self._prepared  # another thread may change this during the requests
            number, self.has_connected = self._confirm(queue, timeout), True
            if number != prepared and self.app.options:
                self._set_options(queue)
            track_ms = self.tracked_ms(queue, timeout)
            if number != prepared and not track_ms:
                track_ms = self._begin_tracking(queue, timeout)
            self.track_seconds, self._prepared, self._losses = track_ms / 1000, number, losses
        return queue

    def tracked_ms(self, queue: Queue, timeout: Timeout) -> int:
        """For how long the queue keeps outcomes now."""
        return int(queue.control("controls", {}, timeout).get("track_ms", 0))

    def forget_queue(self) -> None:
        """Lets the next request declare the queue, as in a new process. It was deleted."""
        self._queue, self._losses, self._prepared = Queue(self.client, self.name, True), -1, 0

    def exists(self) -> bool:
        """Whether there is such a queue that the user may see."""
        try:
            self.client.open(self.name)
        except (NoSuchQueue, Forbidden):
            return False
        return True

    def check(self, job: NewJob) -> None:
        """Raises if the job's attributes or its size would be refused. It stores nothing."""
        job.message().check()
        if (size := len(job.payload.encode())) <= self._accepted_bytes:
            return
        # Only an upload reveals the limits. It takes room in the queue until its connection ends.
        try:
            queue = self.queue(ANSWER_SECONDS).confirm(ANSWER_SECONDS)
            with connect(**self._connection) as probe:
                probe.carrier.call(requests.upload(queue, 0, 0, size, b""), ANSWER_SECONDS)
        except TooLarge as error:
            raise TooLarge(f"the job has {size:,} bytes: {error}") from None
        except RingwayError:
            return  # the cause may have ended at the commit, and otherwise the put reports it
        self._accepted_bytes = size

    def put(self, job: NewJob) -> bool:
        """Puts a job, and returns whether it was a duplicate."""
        return Putting(self, job).run()

    def put_many(self, jobs: Sequence[NewJob]) -> list[bool]:
        """Puts jobs in their order, and returns for each whether it was a duplicate."""
        return put_all(self, jobs)

    def call(self, job: NewJob, timeout: Timeout) -> Call:
        """Puts a job whose caller waits for its progress and its result."""
        message = NewMessage(id=job.id, **job.attributes)
        try:
            return self.queue(timeout).call_with(job.payload, message, timeout)
        except NoSuchQueue:
            self.forget_queue()
            return self.queue(timeout).call_with(job.payload, message, timeout)

    def known_id(self) -> int | None:
        """The id that the queue had last; None while it has to be found."""
        return self._queue.known_id()

    def job(self, id: Label) -> JobHandle[Any]:
        """The job with this id."""
        return JobHandle(self, id, read_result)

    def message(self, job: JobDetails) -> Record | None:
        """The message of an unfinished or dead job. This needs the permission to take."""
        if job.sequence is None:
            return None
        try:
            queue = self.client.open(f"{self.name}.dead") if job.state == "dead" else self._queue
            for state in _BROWSED.get(job.state, ()):
                if (found := _browse(queue, state, job.sequence)) and found.id == job.id:
                    return found
        except (Forbidden, NoSuchQueue, NoSuchGroup):
            return None
        return None

    def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request about a job."""
        return self._ask(lambda queue: queue.control(name, value, timeout))

    def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        """Sends one request of a wait."""
        return self._ask(lambda queue: queue.wait_for_job(wait, timeout))

    def sleep(self, seconds: float) -> None:
        """Waits between two requests."""
        time.sleep(seconds)

    def _confirm(self, queue: Queue, timeout: Timeout) -> int:
        """Finds or declares the queue. The server's refusal names neither it nor the remedy."""
        try:
            return queue.confirm(timeout)
        except Forbidden as error:
            why = f"{self.name} cannot be used: {error}"
            if "'administer'" in str(error):
                why = (
                    f"the queue {self.name} does not exist, and the user lacks the permission"
                    " 'administer' to declare it: an operator has to run"
                    f" `ringway queue declare {self.name} --track 1d`"
                )
            raise Forbidden(why) from None

    def _ask(self, send: Callable[[Queue], Any]) -> Any:
        try:
            return send(self._queue)
        except NoSuchQueue:
            self.forget_queue()
            return send(self._queue)

    def _set_options(self, queue: Queue) -> None:
        """A user who may not change the queue can still use it, if it has these options."""
        try:
            queue.declare_or_update(self.app.options)
        except Forbidden as error:
            raise Forbidden(f"the options of {self.name} cannot be set: {error}") from None

    def _begin_tracking(self, queue: Queue, timeout: Timeout) -> int:
        """Returns the milliseconds for which the queue tracks jobs afterwards."""
        if self._track_ms:
            try:
                queue.control("configure", {"track_ms": self._track_ms}, timeout)
            except Forbidden:
                log.warning(
                    "%s keeps no results until an operator runs: ringway queue alter %s --track 1d",
                    self.name,
                    self.name,
                )
                return 0
        return self._track_ms


def _browse(queue: Queue, state: State, sequence: int) -> Record | None:
    """The message with a sequence, if it has this state."""
    is_leased = state == "leased"
    cursor = 0 if is_leased else sequence ^ _PRIORITY_BITS if state == "ready" else sequence
    for _ in range(LEASED_PAGES_MAX):
        limit = 1024 if is_leased else 1
        page = queue.ask(partial(requests.browse, group=0, state=state, cursor=cursor, limit=limit))
        for message in page.entries:
            if message.sequence == sequence:
                return message.record
        if not (is_leased and (cursor := page.cursor)):
            break
    return None
