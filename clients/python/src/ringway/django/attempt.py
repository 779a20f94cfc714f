"""Runs the task of a job in a worker, and sends ``task_started`` and ``task_finished``."""

from __future__ import annotations

import inspect
import json
import logging
import os
import socket
import time
import traceback
from collections.abc import Awaitable, Callable
from functools import cache
from importlib import import_module
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.tasks import TaskContext, TaskResultStatus, task_backends
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.tasks.signals import task_finished, task_started
from django.utils import timezone, translation
from django.utils.module_loading import autodiscover_modules

from ringway.core.annotations import Annotations
from ringway.core.calls import arguments_of, parse_call, task_in, write_result
from ringway.core.job import (
    ATTEMPTS,
    ON_FAILURE,
    TASK,
    TIMEOUT,
    CannotRun,
    Job,
    Postpone,
    Reject,
    Terms,
)
from ringway.django import HEADERS, declared
from ringway.django.backend import RingwayBackend, as_django, errors_of
from ringway.django.history import (
    HEADER,
    WORKERS_MAX,
    History,
    change,
    class_path,
    moment,
    write_error,
    write_outcome,
)
from ringway.errors import RingwayError
from ringway.tasks.app import running
from ringway.worker import databases
from ringway.worker.answers import inner
from ringway.worker.program import LIMITS_BYTES_MAX

log = logging.getLogger("ringway")

HOST_CHARACTERS_MAX = 40
"""The part of a worker's id for its host. The ids of several workers fit into one progress."""


class Worker:
    """The function of a pool. Making it sets Django up, and imports the modules with tasks."""

    def __init__(self) -> None:
        if not apps.ready:  # a second setup would replace the handlers of the log
            django.setup()
        backends = [it for it in task_backends.all() if isinstance(it, RingwayBackend)]
        if not backends:
            raise SystemExit('the setting TASKS has no backend "ringway.django.RingwayBackend"')
        autodiscover_modules("tasks")
        for backend in backends:
            for module in backend.checked.imports:
                import_module(module)

    def __call__(self, job: Job) -> str | Awaitable[str]:
        """Runs the task that a job names, with the default language and time zone."""
        translation.deactivate()
        timezone.deactivate()
        attempt = Attempt(job, owns_connections=True)
        return attempt.run_async() if attempt.is_async else attempt.run()

    def job_terms(self, job: Job) -> Terms:
        """How ``work()`` runs a job. Each begins in a thread, since receivers may make queries."""
        task = declared.get(task_in(job.payload) or "")
        if task and isinstance(backend := task.get_backend(), RingwayBackend):
            return Terms(False, backend.attempts_of(task), _timeout_ms(task) / 1000)
        return Terms()

    def task_attempts(self) -> dict[str, int]:
        """The limits for jobs of schedules and other producers, as many as the pool can read."""
        handlers = [f"on_failure\t{task}\t{it}" for task, it in self.task_handlers().items() if it]
        limits, size = dict[str, int](), sum(len(json.dumps({it: 0})) for it in handlers)
        for task in declared.known():
            if isinstance(backend := task.get_backend(), RingwayBackend):
                limit = {task.module_path: backend.attempts_of(task)}
                if timeout_ms := _timeout_ms(task):
                    limit[f"timeout\t{task.module_path}"] = timeout_ms
                if (size := size + len(json.dumps(limit))) <= LIMITS_BYTES_MAX:
                    limits |= limit
        return limits

    def task_handlers(self) -> dict[str, str]:
        """The failure handler of each task, or an empty name, for jobs that do not carry one."""
        headers = {task.module_path: getattr(task.func, HEADERS, {}) for task in declared.known()}
        return {path: its.get(ON_FAILURE, "") for path, its in headers.items()}


def _timeout_ms(task: Any) -> int:
    return int(getattr(task.func, HEADERS, {}).get(TIMEOUT, 0))


class Attempt:
    """One attempt at a job. It has begun when this is made, which raises Reject for a wrong job."""

    def __init__(self, job: Job, *, owns_connections: bool) -> None:
        self._owns_connections = owns_connections
        """In a unit test, an open transaction is that of the test."""
        try:
            self._job, self._call = job, parse_call(job.payload)
            path = self._call["task"]
        except Reject:
            # A task in another language may have a payload of its own.
            path = job.headers.get(TASK, b"").decode(errors="replace")
            if not path or declared.find(path):
                raise
        if (task := declared.find(path)) is None:
            raise CannotRun(
                f"{path!r} is no task of this worker: deploy a worker that has it, or add the"
                " module that declares it to the option imports"
            )
        self.is_async = inspect.iscoroutinefunction(task.func)
        self._history = History.read(job.headers.get(HEADER)) or History.of(task, None)
        self._history.task = path
        try:
            self._task = self._history.as_enqueued(task)
            self._backend = self._task.get_backend()
        except (InvalidTask, InvalidTaskBackend) as error:
            raise Reject(f"the settings of this worker do not fit the job: {error}") from None
        if isinstance(self._backend, RingwayBackend) and not job.has_own_limit:
            job.deliveries_max = self._backend.attempts_of(task)
        self._begin()

    def run(self) -> str:
        """Runs the task in this thread, and returns the result of the job."""
        try:
            with running(self._job):
                value = self._task.call(*self._args, **self._result.kwargs)
            return self._succeed(value)
        except BaseException as error:
            self._fail(error)
            raise

    async def run_async(self) -> str:
        """Like :meth:`run`. Receivers of signals may make queries, so they get another thread."""
        try:
            with running(self._job):
                value = await self._task.acall(*self._args, **self._result.kwargs)
            return await sync_to_async(self._succeed)(value)
        except BaseException as error:
            await sync_to_async(self._fail)(error)
            raise

    def _begin(self) -> None:
        job, history = self._job, self._history
        # The task may change its arguments, so it gets a copy of those that the result keeps.
        arguments = arguments_of(parse_call(job.payload))
        annotations = _annotations(self._task.func, history.task)
        annotations.apply(job, *arguments, skip=self._task.takes_context)
        errors = self._recall() if job.deliveries > 1 else []
        worker = f"{socket.gethostname()[:HOST_CHARACTERS_MAX]}:{os.getpid()}"
        history.attempt, history.attempted = job.deliveries, time.time()
        history.started = history.started or history.attempted
        history.workers = [*history.workers, worker][-WORKERS_MAX:]
        id = job.id or f"@{job.sequence}"
        result = self._result = history.result(self._task, id, TaskResultStatus.RUNNING, arguments)
        result.errors.extend(errors)
        context: list[Any] = [TaskContext(task_result=result)] if self._task.takes_context else []
        self._args = context + result.args
        if not job.has_caller:
            job.progress(history.text())
        task_started.send_robust(type(self._backend), task_result=result)

    def _recall(self) -> list[TaskError]:
        """Continues the history of the earlier attempts, and returns their errors."""
        if not (self._job.id and isinstance(self._backend, RingwayBackend)):
            return []
        try:
            details = self._backend.details(self._history.queue_name, self._job.id)
        except RingwayError as error:  # the task can run without them
            log.warning("the earlier attempts of the job %s are unknown: %s", self._job.id, error)
            return []
        if earlier := History.read(details.progress):
            self._history.started, self._history.workers = earlier.started, earlier.workers
        return errors_of(details)

    def _succeed(self, value: object) -> str:
        if self._job.timed_out:
            raise TimeoutError("the task has returned after its time limit")
        value = as_django(value)
        if self._owns_connections:
            databases.require_commit()
        if self._job.has_caller:
            text = write_result(value, self._history.task, with_types=False)
        else:
            text = write_outcome(self._history, value, self._call)
        change(self._result, _return_value=value)
        self._finish(TaskResultStatus.SUCCESSFUL)
        return text

    def _fail(self, raised: BaseException) -> None:
        job, error = self._job, inner(raised)
        if isinstance(error, Postpone | CannotRun):
            return
        job.error_text = write_error(error)
        whole = "".join(traceback.format_exception(error))
        self._result.errors.append(
            TaskError(exception_class_path=class_path(error), traceback=whole)
        )
        limit = int(job.headers.get(ATTEMPTS, job.deliveries_max))
        is_rejected = isinstance(error, Reject) and not job.timed_out
        if is_rejected or 0 < limit <= job.deliveries or self._was_cancelled():
            self._finish(TaskResultStatus.FAILED)

    def _was_cancelled(self) -> bool:
        """A time limit and a drain stop a task in the same way, but leave it its retries."""
        if not (self._job.cancelled and self._job.id and isinstance(self._backend, RingwayBackend)):
            return self._job.cancelled and not self._job.timed_out
        try:
            details = self._backend.details(self._history.queue_name, self._job.id)
        except RingwayError:
            return not self._job.timed_out
        return details.state in ("cancelling", "cancelled")

    def _finish(self, status: TaskResultStatus) -> None:
        change(self._result, status=status, finished_at=moment(time.time()))
        # A receiver that fails must not make the task run again.
        task_finished.send_robust(type(self._backend), task_result=self._result)


@cache
def _annotations(function: Callable[..., Any], name: str) -> Annotations:
    return Annotations(function, name)
