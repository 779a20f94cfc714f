"""One job as its producer sees it: its state and result, and the requests that change it."""

from __future__ import annotations

from collections.abc import Callable
from secrets import randbits
from typing import Any, Generic, Protocol, TypeVar

from ringway.core import arguments
from ringway.core.arguments import Label, Seconds
from ringway.core.commits import refuse_uncommitted
from ringway.core.control import JobDetails, JobState, read_job
from ringway.core.deadline import Timeout
from ringway.core.waiting import FIRST_SLEEP_MS, Waiting
from ringway.errors import (
    DeadlineExceeded,
    Fate,
    JobCancelled,
    JobFailed,
    NoSuchJob,
    RingwayError,
    TooLarge,
)

T_co = TypeVar("T_co", covariant=True)


class Home(Protocol):
    """The queue of a job, or its substitute in :mod:`ringway.testing`."""

    name: str

    async def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request of job control."""

    async def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        """Sends one request of a wait."""

    async def sleep(self, seconds: float) -> None:
        """Waits between two requests."""


class JobHandle(Generic[T_co]):
    """Made by :meth:`Queue.job` and :meth:`ringway.Task.put`.

    Each method raises :class:`ringway.NoSuchJob` if the queue does not know the id. It knows
    finished jobs only for the time of its control ``track``.
    """

    def __init__(
        self,
        queue: Home,
        id: Label,
        decode: Callable[[bytes], T_co],
        dataset: Callable[[], int | None] | None = None,
    ) -> None:
        self.id = arguments.label(id, "id")
        self.duplicate = False
        """Whether the put of a task stored nothing, because this job was there."""
        self.task: str | None = None
        self.tenant: str | None = None
        """If these are set, a job of another task or tenant with this id is not taken for it."""
        self._queue = queue
        self._decode = decode
        self._dataset = dataset if self.id.startswith("@") else None
        """Changes when the server has lost its queues. It then chooses the same ids again."""
        self._found_in: int | None = None

    def __repr__(self) -> str:
        return f"<Job {self.id!r} of {self._queue.name}>"

    def __reduce__(self) -> tuple[Any, ...]:
        if (app := getattr(self._queue, "app", None)) is None:
            raise TypeError(
                f"{self!r} belongs to a client, and cannot be pickled: keep its id, and call"
                " queue.job(id)"
            )
        facts = {"duplicate": self.duplicate, "task": self.task, "tenant": self.tenant}
        return *app.reduce_job(self.id), facts

    def __copy__(self) -> JobHandle[T_co]:
        copy = object.__new__(type(self))
        vars(copy).update(vars(self))
        return copy

    async def state(self) -> JobState:
        """The state, such as ``waiting``, ``running``, ``done`` or ``dead``."""
        return (await self.details()).state

    async def details(self) -> JobDetails:
        """The state with attempts, errors, progress and result."""
        return await self._ask("show")

    async def wait(self, timeout: Seconds | None = None) -> JobDetails:
        """Waits until the job has finished in any way, also during a restart or a failover.

        :class:`ringway.DeadlineExceeded` after ``timeout`` seconds; the job then continues.
        """
        refuse_uncommitted(self.id)
        waiting, token, found = Waiting(timeout), randbits(64), False
        while True:
            wait_ms, limit = waiting.next_request()
            wait_ms = wait_ms if found else min(wait_ms, FIRST_SLEEP_MS)
            wait = {"id": self.id, "wait_ms": wait_ms, "token": token, "found": found}
            try:
                job = read_job(await self._queue.wait_for_job(wait, limit))
            except RingwayError as error:
                if not waiting.outlasts(error):
                    raise
            else:
                if self._check(job).finished:
                    return job
                if waiting.is_over():
                    why = f", after {job.errors[-1].error}" if job.errors else ""
                    raise DeadlineExceeded(f"{self!r} is still {job.state}{why}", Fate.UNKNOWN)
                found = True
            await self._queue.sleep(waiting.pause())

    async def result(self, timeout: Seconds | None = None) -> T_co:
        """Waits like :meth:`wait`, and returns the result.

        :class:`ringway.JobFailed` unless the job is done: with the last error if it is dead, and as
        :class:`ringway.JobCancelled` if it was cancelled.
        """
        job = await self.wait(timeout)
        if job.state == "cancelled":
            raise JobCancelled(f"{self!r} was cancelled")
        if job.state == "dead" and job.errors:
            raise JobFailed(job.errors[-1].error)
        if job.state != "done":
            why = f": {job.errors[-1].error}" if job.errors else ""
            raise JobFailed(f"{self!r} is {job.state}{why}")
        if job.dropped_result_bytes:
            raise TooLarge(
                f"{self!r} is done, but its result has {job.dropped_result_bytes} bytes or more,"
                " and a queue keeps 64 KiB: store it elsewhere, and return its address",
                Fate.UNKNOWN,
            )
        return self._decode(job.result or b"")

    async def cancel(self) -> JobState:
        """Removes a waiting job, or tells a running one to stop. Returns ``cancelled``,
        ``cancelling``, or the state in which it had finished."""
        return (await self._ask("cancel")).state

    async def retry(self) -> JobState:
        """Replays a dead job, or ends the delay of a job. Returns its new state."""
        return (await self._ask("retry")).state

    async def delete(self) -> None:
        """Forgets a finished job, and deletes its dead letter."""
        await self._ask("delete")

    async def _ask(self, name: str, timeout: Timeout = None) -> JobDetails:
        refuse_uncommitted(self.id)
        if name != "show" and (self.task or self.tenant or self._found_in):
            await self._ask("show", timeout)
        return self._check(read_job(await self._queue.control(name, self.id, timeout)))

    def _check(self, job: JobDetails) -> JobDetails:
        if self._dataset:
            self._found_in = self._found_in or self._dataset()
            if self._found_in != self._dataset():
                raise NoSuchJob(f"{self!r} was lost in a restart of the server")
        for what, own, found in ("task", self.task, job.task), ("tenant", self.tenant, job.tenant):
            if own and found and own != found:
                raise NoSuchJob(f"the id of {self!r} now belongs to the {what} {found!r}")
        return job
