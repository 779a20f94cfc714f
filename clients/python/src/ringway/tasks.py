"""Tasks: several functions in one pool, whose arguments and results are JSON.

The client is imported at the first put, since most workers do not need it.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Protocol, TypeVar, overload
from weakref import WeakSet

from ringway.core import arguments
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.calls import read_call, read_result, to_json, write_call
from ringway.core.job import TASK, Job, Reject
from ringway.errors import InvalidArgument

if TYPE_CHECKING:
    from datetime import datetime

    from ringway.blocking import JobHandle, Queue
    from ringway.outlet import Outlet, ServerOutlet

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

substitutes: list[Callable[[Tasks], Outlet]] = []
"""The last of these replaces the server of all tasks: see :class:`ringway.testing.Pool`."""
apps: WeakSet[Tasks] = WeakSet()
"""All of this process, so that a pool also finds the tasks behind a wrapper."""
_current: ContextVar[Job] = ContextVar("job")


def current_job() -> Job:
    """The job of the task that is running, for its ``id``, ``progress()`` and ``cancelled``."""
    try:
        return _current.get()
    except LookupError:
        raise RuntimeError(
            "no job runs in this thread: put the task, or use ringway.testing.running()"
        ) from None


@contextmanager
def running(job: Job) -> Iterator[Job]:
    """Makes a job the :func:`current_job` of tasks that are called directly."""
    token = _current.set(job)
    try:
        yield job
    finally:
        _current.reset(token)


class Decorator(Protocol):
    """The value of ``app.task(...)``."""

    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]], /
    ) -> Task[P, Coroutine[Any, Any, T], T]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> Task[P, T, T]: ...


class Tasks:
    """The tasks of one queue. ``ringway work QUEUE --python module:app`` runs them.

    Each process connects at its first put, with ``address`` and further arguments of
    :func:`ringway.connect`. If the queue tracks no jobs then, and the user may change that, it
    begins to keep their outcomes for ``track``. With ``track=None`` the queue stays as it is.
    """

    def __init__(
        self,
        queue: str,
        address: str | None = None,
        *,
        track: Seconds | str | None = "1d",
        **connection: Any,
    ) -> None:
        self.name = arguments.name(queue, "queue")
        self.tasks: dict[str, Task[..., Any, Any]] = {}
        self._track_ms = arguments.milliseconds(track, "track", arguments.U64)
        self._connection = {"address": address, **connection}
        self._outlets: dict[int, ServerOutlet] = {}
        """By the id of their process. A forked child neither uses nor closes its parent's."""
        apps.add(self)

    def __repr__(self) -> str:
        return f"<Tasks of {self.name}>"

    @overload
    def task(
        self, function: Callable[P, Coroutine[Any, Any, T]], /
    ) -> Task[P, Coroutine[Any, Any, T], T]: ...
    @overload
    def task(self, function: Callable[P, T], /) -> Task[P, T, T]: ...
    @overload
    def task(self, /, *, name: str | None = None, retries: int | None = None) -> Decorator: ...
    def task(
        self, function: Any = None, /, *, name: str | None = None, retries: int | None = None
    ) -> Any:
        """Makes a function a task, which has the function's name unless it gets another.

        It runs again up to ``retries`` times, whatever has ended an attempt. This replaces the
        limits of its pool and its queue.
        """
        if function is None:
            return partial(self.task, name=name, retries=retries)
        name = arguments.name(name or getattr(function, "__name__", ""))
        if not callable(function) or not name:
            raise InvalidArgument(f'{function!r} is no named function: write task(name="...")')
        if name in self.tasks:
            raise InvalidArgument(f'{self.name} has a task {name} already: write task(name="...")')
        if retries is not None:
            retries = arguments.whole(retries, "retries", arguments.U32 - 1)
        self.tasks[name] = Task(self, function, name, retries)
        return self.tasks[name]

    @property
    def queue(self) -> Queue:
        """The queue, for its limits and schedules."""
        return self.outlet().queue()

    def job(self, id: Label) -> JobHandle[Any]:
        """The job with this id, of any task."""
        from ringway.blocking import JobHandle

        return JobHandle(self.outlet(), id, read_result)

    def close(self) -> None:
        """Disconnects. The next put connects again."""
        if outlet := self._outlets.get(os.getpid()):
            outlet.client.close()
            self._outlets.pop(os.getpid(), None)

    def outlet(self) -> Outlet:
        """The destination of this process's jobs."""
        if substitutes:
            return substitutes[-1](self)
        if outlet := self._outlets.get(os.getpid()):
            return outlet
        from ringway.outlet import ServerOutlet

        outlet = ServerOutlet(self, self._track_ms, self._connection)
        return self._outlets.setdefault(os.getpid(), outlet)

    def __call__(self, job: Job) -> str | Awaitable[str]:
        """Runs the task that a job names. This is the function of the pool."""
        name, args, kwargs = read_call(job.payload)
        if name not in self.tasks:
            known = ", ".join(sorted(self.tasks)) or "none"
            raise Reject(f"the pool of {self.name} has no task {name!r}; its tasks: {known}")
        return self.tasks[name].run(job, args, kwargs)


class Task(Generic[P, R, T]):
    """Made by :meth:`Tasks.task`. A direct call returns ``R``, and a job has the result ``T``.
    These differ for an async function."""

    __qualname__: str

    def __init__(
        self, app: Tasks, function: Callable[P, R], name: str, retries: int | None
    ) -> None:
        update_wrapper(self, function, updated=())
        self.app = app
        self.name = name
        self.retries = retries
        self._function = function
        # A decorator may supply arguments, so those of the inner function do not count.
        self._signature = inspect.signature(function, follow_wrapped=False)

    def __repr__(self) -> str:
        return f"<Task {self.name} of {self.app.name}>"

    def __reduce__(self) -> str:
        return self.__qualname__

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function here, without a job."""
        return self._function(*args, **kwargs)

    def put(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Puts a job that calls the function with these arguments. It gets a random id."""
        return self.options().put(*args, **kwargs)

    def options(
        self,
        *,
        id: Label | None = None,
        tenant: Label | None = None,
        delay: Seconds | str = 0,
        at: datetime | float | None = None,
        ttl: Seconds | str = 0,
        priority: int = 0,
        key: Text | None = None,
    ) -> Prepared[P, T]:
        """The task with attributes for its job; see :class:`ringway.NewMessage`."""
        attributes = dict(tenant=tenant, delay=delay, at=at, ttl=ttl, priority=priority, key=key)
        return Prepared(self, None if id is None else arguments.new_id(id), attributes)

    def payload(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """The payload of a job with these arguments, for example for a schedule."""
        self._check(args, kwargs, InvalidArgument)
        return write_call(self.name, args, kwargs)

    def job(self, id: Label) -> JobHandle[T]:
        """Like :meth:`Tasks.job`, for a job of this task and with the type of its result."""
        job = self.app.job(id)
        job.task = self.name
        return job

    def run(self, job: Job, args: Any, kwargs: Any) -> str | Awaitable[str]:
        """Calls the function for a job, and returns its result as JSON."""
        self._check(args, kwargs, Reject)
        job.deliveries_max = 0 if self.retries is None or job.has_own_limit else self.retries + 1
        with running(job):
            result = self._function(*args, **kwargs)
        return self._finish(job, result) if inspect.isawaitable(result) else self._encode(result)

    async def _finish(self, job: Job, result: Awaitable[object]) -> str:
        with running(job):
            return self._encode(await result)

    def _encode(self, result: object) -> str:
        try:
            return to_json(result, f"the result of {self.name}")
        except InvalidArgument as error:  # a retry would repeat the work, and fail again
            raise Reject(str(error)) from None

    def _check(self, args: Any, kwargs: Any, refusal: type[Exception]) -> None:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise refusal(f"wrong arguments for the task {self.name}: {error}") from None


class Prepared(Generic[P, T]):
    """Made by :meth:`Task.options`."""

    def __init__(self, task: Task[P, Any, T], id: str | None, attributes: dict[str, Any]) -> None:
        self._task = task
        self._id = id
        self._attributes = attributes

    def put(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Puts a job. If an unfinished one has its id, this stores nothing and returns that job.

        :class:`ringway.Conflict` if that job is of another task or tenant, or is being cancelled.
        """
        payload = self._task.payload(*args, **kwargs)
        job = self._task.job(self._id or os.urandom(12).hex())
        attributes = {**self._attributes, "headers": {TASK: self._task.name}}
        job.duplicate = self._task.app.outlet().put(payload, job.id, attributes)
        if (tenant := attributes["tenant"]) is not None:
            job.tenant = arguments.label(tenant, "tenant")
        return job
