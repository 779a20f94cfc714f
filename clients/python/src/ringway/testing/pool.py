"""The worker and the clock of a unit test, and the outlet through which tasks reach them."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timezone
from functools import partial
from math import inf
from typing import Any, NoReturn

from ringway.blocking import JobHandle
from ringway.core import arguments, commits
from ringway.core.arguments import Label, Seconds
from ringway.core.calls import read_call, read_result
from ringway.core.control import JobDetails, read_job
from ringway.core.deadline import Timeout
from ringway.core.job import ATTEMPTS, ON_FAILURE, SESSION, TASK, CannotRun, Postpone, Reject, Retry
from ringway.core.options import Options, values_of
from ringway.core.parts import Part
from ringway.core.records import MESSAGE_BYTES_MAX, Record
from ringway.errors import DeadlineExceeded, Fate, RingwayError, TooLarge
from ringway.tasks import substitutes
from ringway.tasks.app import Tasks
from ringway.tasks.putting import NewJob
from ringway.testing.jobs import job
from ringway.testing.queue import FINISHED, Entry, Queue
from ringway.testing.threads import Interrupts, at_once, in_thread, outside_of_loop, serving_queries
from ringway.testing.transactions import Commits, committing
from ringway.worker import hooks
from ringway.worker.answers import inner, result_bytes, summary
from ringway.worker.databases import DJANGO

RUNS_MAX = 100_000
"""Attempts of one run or wait. The clock skips delays, so a task that puts itself never ends."""
THREAD_POLL_SECONDS = 0.005
"""How often a wait looks at a job that another thread, or another wait, runs."""


@dataclass
class Put:
    """A job that was put during a test. The arguments have passed through JSON."""

    queue: str
    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    id: str
    tenant: str | None
    delay: float
    exceptions: list[BaseException] = field(default_factory=list)
    """The exception of each failed attempt."""


class Pool:
    """Within its ``with`` block, replaces the server and the workers of all tasks.

    Jobs wait until they are run or a result is asked for. They run one at a time, in the order of
    the server. Instead of sleeping, the pool moves its clock. The arguments are options of all its
    queues.
    """

    def __init__(
        self,
        *,
        deliveries_max: int = Options().deliveries_max,
        backoff: Seconds | str = 0,
        backoff_max: Seconds | str = 0,
    ) -> None:
        self._puts: list[Put] = []
        self._commits = Commits()
        self._options = Options(
            deliveries_max=arguments.whole(deliveries_max, "deliveries_max"),
            backoff=arguments.seconds(backoff, "backoff"),
            backoff_max=arguments.seconds(backoff_max, "backoff_max"),
        )
        self._queues: dict[str, Queue] = {}
        self._origins: dict[Entry, tuple[Tasks, Put]] = {}
        self._parts: dict[Entry, list[Part]] = {}
        """The progress and the result of each job with a caller."""
        self._sessions: set[tuple[str, bytes]] = set()
        """The sessions whose last job was done, with the names of their queues."""
        self._skipped_seconds = 0.0
        self._substitute = partial(_Outlet, self)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._awaited_attempts = 0

    def __enter__(self) -> Pool:
        substitutes.append(self._substitute)
        commits.stand_ins.append(self._commits.note)
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._commits.catch_up()
        finally:
            commits.stand_ins.remove(self._commits.note)
            substitutes.remove(self._substitute)
            if self._loop:
                self._loop.close()
                self._loop = None

    @property
    def puts(self) -> list[Put]:
        """All jobs that were put, without duplicates."""
        self._commits.catch_up()
        return self._puts

    @property
    def now(self) -> datetime:
        """The time of the pool's clock, in UTC: the real time plus the time that it has skipped."""
        return datetime.fromtimestamp(self._tick(), timezone.utc)

    def advance(self, time: Seconds | str) -> None:
        """Moves the clock, and runs no job. Delays end, jobs expire, and outcomes are forgotten."""
        before = self._tick()
        self._skipped_seconds += arguments.seconds(time, "time", arguments.U32)
        now = self._tick()
        # Only this method forgets, so that a test can still read all results after run().
        for queue in self._queues.values():
            queue.forget(before, now)

    def run_ready(self) -> None:
        """Like :meth:`run`, but leaves the clock alone, so delayed jobs and retries wait."""
        self._run(skips_time=False)

    def run(self) -> None:
        """Runs all jobs, and those that they put. Raises the exception that makes a job dead."""
        self._run(skips_time=True)

    def _run(self, skips_time: bool) -> None:
        for _ in range(RUNS_MAX):
            if (entry := at_once(self._run_next(in_loop=False))) is None:
                if not (skips_time and self._skip_to_change(inf)):
                    return
            elif entry.state == "dead":
                raise self._origins[entry][1].exceptions[-1]
        raise RuntimeError("the tasks put jobs without end: ask for the result of one instead")

    async def _wait(self, entry: Entry, seconds: float, in_loop: bool) -> None:
        """Runs jobs until this one has finished, or the clock has moved by ``seconds``. Only with
        ``in_loop`` is anything awaited: async tasks then run in the loop of the caller."""
        is_of_task = hooks.finisher.get() == self._finish
        end = self._tick() + seconds
        for _ in range(RUNS_MAX):
            while self._tick() < end and (
                entry.state in ("running", "cancelling")
                or (in_loop and self._awaited_attempts and not is_of_task)
            ):
                if in_loop:
                    await asyncio.sleep(THREAD_POLL_SECONDS)
                else:
                    time.sleep(THREAD_POLL_SECONDS)  # noqa: ASYNC251 - this caller is not in a loop
            if entry.state in FINISHED or (await self._run_next(in_loop) and self._tick() >= end):
                return
            if entry.state not in FINISHED and not self._has_ready():
                if self._skip_to_change(end):
                    continue
                if end == inf:
                    raise RuntimeError("the job waits for the key of a task that waits for it")
                self._skipped_seconds += max(end - self._tick(), 0)
                return
        raise RuntimeError("the job does not finish: pass a timeout")

    def _tick(self) -> float:
        """Brings all queues to the time of the clock, and returns that."""
        self._commits.catch_up()
        now = time.time() + self._skipped_seconds
        for entry in [it for queue in self._queues.values() for it in queue.pass_time(now)]:
            self._call_handler(entry, "its time to live has ended")
        return now

    def _call_handler(self, entry: Entry, error: str) -> None:
        if handler := entry.headers.get(ON_FAILURE):
            app, _ = self._origins[entry]
            _Outlet(self, app).put(_failure_job(app.name, entry, handler.decode(), error))

    def _skip_to_change(self, latest: float) -> bool:
        """Moves the clock until a job is due or expires. False if none does before ``latest``."""
        change = min((queue.next_change() for queue in self._queues.values()), default=inf)
        if change == inf or change > latest:
            return False
        self._skipped_seconds += max(change - self._tick(), 0)
        self._tick()
        return True

    def _has_ready(self) -> bool:
        return any(queue.next_ready() for queue in self._queues.values())

    async def _run_next(self, in_loop: bool) -> Entry | None:
        """Makes one attempt at the next job of the queue that has waited longest."""
        self._tick()
        ready = [(it, queue) for queue in self._queues.values() if (it := queue.next_ready())]
        if not ready:
            return None
        entry, queue = min(ready, key=lambda it: it[0].put)
        with Interrupts() as interrupts:
            attempt = self._attempt(queue, entry, interrupts, in_loop)
            if in_loop:
                await attempt
            else:
                outside_of_loop(partial(at_once, attempt))
        if interrupts.is_cancelled:
            raise asyncio.CancelledError
        return entry

    async def _attempt(
        self, queue: Queue, entry: Entry, interrupts: Interrupts, in_loop: bool
    ) -> None:
        app, put = self._origins[entry]
        queue.begin(entry)
        session, parts = (app.name, entry.headers.get(SESSION, b"")), self._parts.get(entry, [])

        def report(message: Any) -> None:
            entry.report(message)
            parts.append(Part(result_bytes(message), False, entry.attempts))

        delivery = job(
            entry.message.payload,
            id=entry.id,
            tenant=entry.message.tenant,
            key=entry.key,
            headers=entry.headers,
            deliveries=entry.attempts,
            sequence=entry.sequence or 0,
            continues_session=session in self._sessions,
            progress=report,
            cancelled=lambda: entry.state == "cancelling",
        )
        self._sessions.discard(session)
        token = hooks.finisher.set(self._finish)
        self._awaited_attempts += in_loop
        try:
            with committing():
                result = app(delivery)
                if in_loop and not isinstance(result, str):
                    result = await interrupts.run_in_loop(result)
                finish = partial(self._finish, result)
                text = result if isinstance(result, str) else serving_queries(finish)
        except BaseException as raised:
            if interrupts.ends_test(raised):
                raise
            if isinstance(error := inner(raised), Postpone):
                return queue.postpone(entry, error.delay, self._tick())
            put.exceptions.append(raised)
            delay = error.delay if isinstance(error, Retry) else None
            delay = delivery.retry_delay if delay is None else delay
            is_chosen = self._options_of(app).deliveries_max != Options().deliveries_max
            may_retry = is_chosen or isinstance(error, Retry) or ATTEMPTS in entry.headers
            delay = inf if entry in self._parts and delay is None and not may_retry else delay
            delay = inf if isinstance(error, Reject) and not isinstance(error, CannotRun) else delay
            text = delivery.error_text or summary(error)
            queue.fail(entry, text, delay, delivery.deliveries_max, self._tick())
            if entry.state == "dead":
                self._call_handler(entry, text)
        else:
            queue.complete(entry, text, self._tick())
            parts.append(Part(text.encode(), True, entry.attempts))
            self._sessions.update([session] if session[1] else [])
        finally:
            self._awaited_attempts -= in_loop
            hooks.finisher.reset(token)

    def _options_of(self, app: Tasks) -> Options:
        given = values_of(app.options)
        known = given.keys() & {"deliveries_max", "backoff", "backoff_max"}
        return replace(self._options, **{name: given[name] for name in known})

    def _finish(self, awaitable: Any) -> Any:
        """Uses one loop, as a worker does, in another thread, since the test may have a loop."""
        self._loop = self._loop or asyncio.new_event_loop()
        run: Any = asyncio.run if self._loop.is_running() else self._loop.run_until_complete
        return in_thread(run, awaitable)


def _failure_job(queue: str, entry: Entry, handler: str, error: str) -> NewJob:
    """The job that a server puts for the task which a dead job names."""
    message = entry.message
    failed = {"queue": queue, "id": entry.id, "task": entry.task, "attempts": entry.attempts}
    failed |= {"error": error, "payload": message.payload}
    attributes = {"headers": {TASK: handler}, "tenant": message.tenant, "priority": entry.priority}
    call = json.dumps({"task": handler, "args": [failed]})
    return NewJob(call, os.urandom(12).hex(), attributes, has_random_id=True)


class _Outlet:
    """Answers the requests about one queue."""

    def __init__(self, pool: Pool, app: Tasks) -> None:
        self.name, self._pool, self.app = app.name, pool, app
        if app.name not in pool._queues:
            pool._queues[app.name] = Queue(pool._options_of(app), app.track_ms / 1000)
        self._queue = pool._queues[app.name]

    def queue(self) -> NoReturn:
        raise RuntimeError("ringway.testing has no queue: test limits and schedules with a server")

    def exists(self) -> bool:
        self._pool._tick()
        return bool(self._queue.jobs)

    def check(self, job: NewJob) -> None:
        job.message().check()
        if (size := len(job.payload.encode())) > MESSAGE_BYTES_MAX:
            raise TooLarge(f"the job has {size:,} bytes, and a server takes 16 MiB by default")

    def put(self, job: NewJob) -> bool:
        message = job.message()
        call = read_call(job.payload.encode())
        try:
            self.check(job)
            entry = self._queue.put(message, self._pool._tick())
        except RingwayError as error:
            error.job_id = job.id
            raise
        if entry:
            delay = arguments.forever(message.delay or 0, "delay")
            put = Put(self.name, *call, job.id, job.attributes.get("tenant"), delay)
            self._pool._origins[entry] = self.app, put
            self._pool._puts.append(put)
        return entry is None

    def put_many(self, jobs: Sequence[NewJob]) -> list[bool]:
        return [self.put(job) for job in jobs]

    def call(self, job: NewJob, timeout: Timeout) -> _Call:
        self.put(job)
        parts = self._pool._parts.setdefault(self._queue.find(job.id), [])
        return _Call(_Handle(self, job.id), parts, timeout)

    def job(self, id: Label) -> JobHandle[Any]:
        return _Handle(self, id)

    def message(self, job: JobDetails) -> Record | None:
        if job.sequence is None:
            return None
        entry = self._queue.find(job.id)
        return Record(arguments.payload(entry.message.payload), headers=[*entry.headers.items()])

    def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        now = self._pool._tick()
        self._queue.control(name, entry := self._queue.find(str(value)), now)
        return entry.shown()

    def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        return at_once(self.wait(wait["id"], wait["wait_ms"] / 1000, in_loop=False))

    async def wait(self, id: str, seconds: float, in_loop: bool) -> Any:
        await self._pool._wait(entry := self._queue.find(id), seconds, in_loop)
        return entry.shown()

    def sleep(self, seconds: float) -> None:
        self._pool.advance(seconds)


class _Handle(JobHandle[Any]):
    """A job whose waits take the time of the pool's clock."""

    def __init__(self, outlet: _Outlet, id: Label) -> None:
        super().__init__(outlet, id, read_result)
        self._outlet = outlet

    def wait(self, timeout: Seconds | None = None) -> JobDetails:
        return at_once(self._wait_until_finished(timeout, in_loop=False))

    async def wait_in_loop(self, timeout: Seconds | None) -> JobDetails:
        """With Django, tasks need the thread that has the transaction of the test."""
        return await self._wait_until_finished(timeout, in_loop=DJANGO not in sys.modules)

    async def _wait_until_finished(self, timeout: Seconds | None, in_loop: bool) -> JobDetails:
        seconds = inf if timeout is None else arguments.forever(timeout, "timeout")
        self.details()  # the id may belong to another task or tenant by now
        job = read_job(await self._outlet.wait(self.id, seconds, in_loop))
        if not job.finished:
            why = f", after {job.errors[-1].error}" if job.errors else ""
            raise DeadlineExceeded(f"{self!r} is still {job.state}{why}", Fate.UNKNOWN)
        return job


class _Call:
    """A call whose parts come when its job has ended."""

    def __init__(self, job: _Handle, parts: list[Part], timeout: Any) -> None:
        self._job, self._parts, self._timeout = job, parts, timeout

    def __iter__(self) -> Iterator[Part]:
        return self._after(self._job.wait(self._timeout))

    async def parts_in_loop(self) -> Iterator[Part]:
        return self._after(await self._job.wait_in_loop(self._timeout))

    def _after(self, job: JobDetails) -> Iterator[Part]:
        yield from self._parts
        if job.state != "done":
            self._job.result()
