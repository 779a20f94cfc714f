"""Tasks: several functions in one pool, whose arguments and results travel as JSON.

The client is imported at the first put, since most workers do not need it.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Protocol, TypeVar, overload
from weakref import WeakSet

from ringway import hooks
from ringway.commits import OnCommit as OnCommit
from ringway.commits import put_after_commit
from ringway.core import arguments
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.calls import read_call, write_call, write_result
from ringway.core.job import TASK, Job, Reject
from ringway.errors import InvalidArgument

if TYPE_CHECKING:
    from datetime import datetime

    from ringway.blocking import JobHandle, Queue
    from ringway.outlet import Outlet, ServerOutlet

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
H = TypeVar("H", bound=hooks.Hook)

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
    ``on_commit`` is the default of :meth:`Task.options`.
    """

    def __init__(
        self,
        queue: str,
        address: str | None = None,
        *,
        track: Seconds | str | None = "1d",
        on_commit: OnCommit = False,
        **connection: Any,
    ) -> None:
        self.name = arguments.name(queue, "queue")
        self.tasks: dict[str, Task[..., Any, Any]] = {}
        self.hooks: list[hooks.Opener] = []
        self.on_commit = on_commit
        self.track_ms = arguments.milliseconds(track, "track", arguments.U64)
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

    def around(self, hook: H, /) -> H:
        """Adds a hook around each job. The first hook is the outermost one.

        A hook gets the :class:`ringway.Job`. It yields once while the task runs, or returns a
        context manager. Both can be async. It sees the exception of the task, and an exception of
        its own fails the attempt.
        """
        self.hooks.append(hooks.opener(hook))
        return hook

    @property
    def queue(self) -> Queue:
        """The queue, for its limits and schedules."""
        return self.outlet().queue()

    def job(self, id: Label) -> JobHandle[Any]:
        """The job with this id, of any task."""
        return self.outlet().job(id)

    def reduce_job(self, id: str) -> tuple[Any, ...]:
        """How pickle finds a job again. It keeps no token, since caches and sessions store it."""
        return _find_job, (self.name, self.address(), id)

    def address(self) -> str | None:
        """The address that was given, without a token."""
        address = self._connection["address"]
        return re.sub("(?<=://).*@", "", address) if isinstance(address, str) else None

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

        outlet = ServerOutlet(self, self.track_ms, self._connection)
        return self._outlets.setdefault(os.getpid(), outlet)

    def task_attempts(self) -> dict[str, int]:
        """The limits of the tasks that have one. The pool reports them to the server."""
        return {name: it.retries + 1 for name, it in self.tasks.items() if it.retries is not None}

    def __call__(self, job: Job) -> str | Awaitable[str]:
        """Runs the task that a job names. This is the function of the pool."""
        name, args, kwargs = read_call(job.payload)
        if name not in self.tasks:
            known = ", ".join(sorted(self.tasks)) or "none"
            raise Reject(f"the pool of {self.name} has no task {name!r}; its tasks: {known}")
        return self.tasks[name].run(job, args, kwargs)


def _find_job(queue: str, address: str | None, id: str) -> JobHandle[Any]:
    """The job of a pickled handle, through the connection that this process has for its queue."""
    own = (app for app in list(apps) if (app.name, app.address()) == (queue, address))
    return (next(own, None) or _stand_in(queue, address)).job(id)


@cache
def _stand_in(queue: str, address: str | None) -> Tasks:
    """For a process that has not imported the tasks of a queue."""
    app = Tasks(queue, address, track=None)
    apps.discard(app)
    return app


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
        on_commit: OnCommit | None = None,
    ) -> Prepared[P, T]:
        """The task with attributes for its job; see :class:`ringway.NewMessage`.

        With ``on_commit``, the job is stored after the commit of the current transaction, and not
        after a rollback. It is True for Django's default database, the alias of another one, or a
        function that gets a callback and calls it after the commit.
        """
        tenant = None if tenant is None else arguments.label(tenant, "tenant")
        attributes = dict(tenant=tenant, delay=delay, at=at, ttl=ttl, priority=priority, key=key)
        on_commit = self.app.on_commit if on_commit is None else on_commit
        return Prepared(self, None if id is None else arguments.new_id(id), attributes, on_commit)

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
        work: Callable[[], Any] = partial(self._function, *args, **kwargs)
        with running(job):
            if self.app.hooks and inspect.iscoroutinefunction(self._function):
                return self._finish(job, work, self.app.hooks)
            # A result that cannot be written fails within the hooks, so that they roll back.
            write = partial(self._call, job, work)
            written = hooks.call(self.app.hooks, job, write) if self.app.hooks else write()
        return self._write(job, None) if written is None else written

    def _call(self, job: Job, work: Callable[[], Any]) -> str | Awaitable[str]:
        result = work()
        if inspect.isawaitable(result):
            return self._finish(job, lambda: result, ())
        return self._write(job, result)

    async def _finish(
        self, job: Job, work: Callable[[], Awaitable[object]], around: Sequence[hooks.Opener]
    ) -> str:
        async def write() -> str:
            return self._write(job, await work())

        with running(job):
            written: str | None = await hooks.call_async(around, job, write)
        return self._write(job, None) if written is None else written

    def _write(self, job: Job, result: object) -> str:
        return write_result(result, self.name, with_types=not job.has_caller)

    def _check(self, args: Any, kwargs: Any, refusal: type[Exception]) -> None:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise refusal(f"wrong arguments for the task {self.name}: {error}") from None


class Prepared(Generic[P, T]):
    """Made by :meth:`Task.options`."""

    def __init__(
        self, task: Task[P, Any, T], id: str | None, attributes: dict[str, Any], on_commit: OnCommit
    ) -> None:
        self._task = task
        self._id = id
        self._attributes = {**attributes, "headers": {TASK: task.name}}
        self._on_commit = on_commit

    def put(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Puts a job. If an unfinished one has its id, this stores nothing and returns that job.

        It waits for a server that restarts or fails over, and stores the job once. An error has the
        id of the job as its ``job_id``. :class:`ringway.Conflict` if the job with the id is of
        another task or tenant, or is being cancelled.
        """
        from ringway.putting import NewJob

        payload = self._task.payload(*args, **kwargs)
        new = NewJob(payload, self._id or os.urandom(12).hex(), self._attributes, not self._id)
        job = self._task.job(new.id)
        job.tenant = self._attributes["tenant"]

        def store() -> None:
            job.duplicate = self._task.app.outlet().put(new)

        put_after_commit(self._on_commit, self._task.app, new, store)
        return job
