"""The backend: it puts a job for each task that is enqueued, and turns jobs into results."""

from __future__ import annotations

import os
import time
from bisect import bisect_right
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import cached_property
from typing import Any

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

from ringway.blocking import connect
from ringway.core import traces
from ringway.core.calls import arguments_of, parse_call, write_call
from ringway.core.commits import put_after_commit
from ringway.core.control import JobDetails
from ringway.core.job import ATTEMPTS, TASK, Job, Reject
from ringway.core.records import Record
from ringway.core.typed import evaluated
from ringway.django import HEADERS, RETRIES, declared
from ringway.django.history import HEADER, History, change, moment, read_error, read_outcome
from ringway.django.options import Options, read_options
from ringway.errors import InvalidArgument, NoSuchJob
from ringway.tasks.app import Tasks
from ringway.tasks.putting import NewJob

PRIORITY_STEPS = (-49, -9, 0, 1, 10, 50, 100)
"""The lowest priority of Django for each of the server's priorities 1 to 7."""
ID_QUEUE_MAX = 38
"""The longest name of a queue that fits into an id, which must have under 64 characters."""
LOOKS_MAX = 3
"""How often a job is asked for if it changes its state while its message is looked up."""
_STATUSES = {
    "scheduled": TaskResultStatus.READY,
    "waiting": TaskResultStatus.READY,
    "retrying": TaskResultStatus.READY,
    "running": TaskResultStatus.RUNNING,
    "cancelling": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
}


class _Queue(Tasks):
    """The connection for one queue, through which :mod:`ringway.testing` also runs its jobs."""

    def __call__(self, job: Job) -> str | Awaitable[str]:
        from ringway.django.attempt import Attempt

        # The queries of an async task stay in this thread, and so in the test's transaction.
        return Attempt(job, owns_connections=False).run()


_queues: dict[tuple[str, Options], _Queue] = {}
"""Django makes a backend for each thread and each async request. They share these."""


class RingwayBackend(BaseTaskBackend):
    """Stores tasks in a Ringway server. docs/django.md has the options."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @cached_property
    def checked(self) -> Options:
        """The options. They are read at their first use, so that :meth:`check` can report them."""
        try:
            return read_options(self.options)
        except InvalidArgument as error:
            raise ImproperlyConfigured(f"TASKS[{self.alias!r}]: {error}") from None

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Finds wrong options and names of queues. It does not connect."""
        try:
            options = read_options(self.options)
            for name in self.queues:
                options.queue(name)
            if isinstance(options.on_commit, str) and options.on_commit not in settings.DATABASES:
                raise InvalidArgument(f"on_commit is {options.on_commit!r}, which DATABASES lacks")
            connect(**dict(options.connection)).close()
        except (InvalidArgument, OSError) as error:
            return [checks.Error(f"TASKS[{self.alias!r}]: {error}", id="ringway.E001")]
        return []

    def validate_task(self, task: Task[..., Any]) -> None:
        """Refuses a task that this backend cannot run, and notes the others for workers."""
        super().validate_task(task)
        if not self.queues and not _fits_id(task.queue_name):
            raise InvalidTask(
                f"Queue {task.queue_name!r} must be in QUEUES, or have up to {ID_QUEUE_MAX}"
                " characters without '/'."
            )
        declared.declare(task)

    def enqueue(
        self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[Any, Any]:
        """Puts a job, once also if the server restarts or fails over meanwhile."""
        self.validate_task(task)
        queue, history = self._queue(task.queue_name), History.of(task, None)
        history.backend = self.alias
        payload = write_call(task.module_path, as_django(args), as_django(kwargs))
        id = f"{task.queue_name}-" * _fits_id(task.queue_name) + os.urandom(12).hex()
        call = arguments_of(parse_call(payload.encode()))
        result = history.result(task, id, TaskResultStatus.READY, call)

        def new_job() -> NewJob:
            attempts = str(self.attempts_of(task))
            headers = {TASK: task.module_path, ATTEMPTS: attempts, HEADER: history.text()}
            attributes = {
                "headers": traces.headers() | headers | getattr(task.func, HEADERS, {}),
                "priority": bisect_right(PRIORITY_STEPS, task.priority),
                "at": task.run_after,
            }
            return NewJob(payload, id, attributes, has_random_id=True)

        def store() -> None:
            history.enqueued = time.time()
            queue.outlet().put(new_job())
            change(result, enqueued_at=moment(history.enqueued))
            task_enqueued.send(type(self), task_result=result)

        # The job is built twice only if its put waits.
        put_after_commit(self.checked.on_commit, queue, (it() for it in [new_job]), store)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """The current result of a job."""
        for name in self._homes(id := str(result_id)):
            outlet = self._queue(name).outlet()
            try:
                job = outlet.job(id)
            except InvalidArgument:  # it is no id
                break
            with suppress(NoSuchJob):
                for _ in range(LOOKS_MAX):
                    details = job.details()
                    message = outlet.message(details)
                    if message or details.sequence is None or job.state() == details.state:
                        break
                if result := self._result(name, details, message):
                    return result
        raise TaskResultDoesNotExist(id)

    def attempts_of(self, task: Task[..., Any]) -> int:
        """How often a task may run."""
        return int(getattr(task.func, RETRIES, self.checked.retries)) + 1

    def details(self, queue_name: str, id: str) -> JobDetails:
        """All that the server knows about a job."""
        return self._queue(queue_name).job(id).details()

    async def work(self, queue_name: str, handle: Any, concurrency: int, **limits: Any) -> None:
        """Runs a handler for the jobs of a queue, with the connection of the options."""
        await self._queue(queue_name).work_with(handle, concurrency, **limits)

    def _queue(self, name: str) -> _Queue:
        key = name, self.checked
        return _queues.get(key) or _queues.setdefault(key, self._new_queue(name))

    def _new_queue(self, name: str) -> _Queue:
        options = self.checked
        return _Queue(options.queue(name), track=options.track_seconds, **dict(options.connection))

    def _homes(self, id: str) -> Iterator[str]:
        """The queues that may have a job. Ids of schedules and other producers name none."""
        named = id.rpartition("-")[0]
        if named in self.queues or (not self.queues and self._exists(named)):
            yield named
        yield from sorted(self.queues - {named})

    def _exists(self, name: str) -> bool:
        """An id may come from a visitor, so it must neither declare a queue nor keep a client."""
        if (name, self.checked) in _queues:
            return True
        with suppress(InvalidArgument), closing(self._new_queue(name)) as queue:
            return queue.outlet().exists()
        return False

    def _result(
        self, queue_name: str, job: JobDetails, message: Record | None
    ) -> TaskResult[..., Any] | None:
        """None if the job is of no declared task."""
        reported = History.read(job.progress)
        # This also imports the module of the task, and so the classes of its result.
        named = job.task or (reported and reported.task)
        if named and not declared.find(named):
            return None
        history, value, call = read_outcome(job.result) if job.result else (None, None, None)
        history = history or reported
        if message:
            history = history or History.read(dict(message.headers).get(HEADER))
            with suppress(Reject):
                call = parse_call(message.payload)
        path = history.task if history else job.task or (call or {}).get("task", "")
        if (task := declared.find(path)) is None:
            return None
        if history is None:
            history = History.of(task, None)
            history.backend, history.queue_name = self.alias, queue_name
        status = _STATUSES.get(job.state, TaskResultStatus.FAILED)
        # A pool fetches jobs in advance, so a job has begun only when its worker has said so.
        has_report = reported.attempt >= job.attempts if reported else job.progress is not None
        if status == TaskResultStatus.RUNNING and not has_report:
            status = TaskResultStatus.READY
        elif job.attempts:
            history.attempt = job.attempts
            history.started = history.started or job.put
            history.attempted = history.attempted or job.put
        else:
            history.attempt = 0
        history.enqueued = history.enqueued or job.put
        arguments: tuple[Any, Any] = [], {}
        with suppress(Reject):  # the errors of the job have the reason
            arguments = arguments_of(call or {})
        result = history.result(history.as_enqueued(task), job.id, status, arguments)
        change(result, errors=errors_of(job), finished_at=moment(job.ended), _return_value=value)
        return result


def errors_of(job: JobDetails) -> list[TaskError]:
    """The errors of a job's attempts, and the reason of an end that had no attempt."""
    errors = [read_error(failure.error) for failure in job.errors]
    if job.finished and job.state != "done" and not (job.state == "dead" and errors):
        kind = "JobCancelled" if job.state == "cancelled" else "JobFailed"
        path, text = f"ringway.errors.{kind}", f"the job is {job.state}"
        errors.append(TaskError(exception_class_path=path, traceback=text))
    return errors


def as_django(value: Any) -> Any:
    """A value with the conversions that Django's own backends make, such as bytes to text."""
    value = evaluated(value)
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            return value.decode()
    elif isinstance(value, Mapping):
        return {_as_key(key): as_django(item) for key, item in value.items()}
    elif isinstance(value, Sequence) and not (isinstance(value, str) or hasattr(value, "_fields")):
        return [as_django(item) for item in value]
    return value


def _as_key(key: Any) -> Any:
    """A tuple stays one, so that the error can name it."""
    return as_django(key) if isinstance(key, bytes) else key


def _fits_id(queue_name: str) -> bool:
    """An id is often a part of a URL, so it has no slash."""
    return len(queue_name) <= ID_QUEUE_MAX and "/" not in queue_name
