"""Tasks: several functions in one pool, whose arguments and results travel as JSON.

The client is imported at the first put, since most workers do not need it.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import contextmanager
from functools import cache, partial, update_wrapper
from itertools import groupby
from math import ceil
from random import random
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Protocol, TypeVar, overload
from weakref import WeakSet

from ringway.core import arguments, hints, streams, traces
from ringway.core.annotations import Annotations, is_step
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.calls import LimitedCall, read_call, task_in, write_call, write_result
from ringway.core.commits import OnCommit as OnCommit
from ringway.core.commits import put_after_commit
from ringway.core.job import (
    ATTEMPTS,
    ON_FAILURE,
    SESSION,
    TASK,
    TIMEOUT,
    CannotRun,
    Job,
    Reject,
    Terms,
)
from ringway.core.sources import Reading
from ringway.errors import InvalidArgument
from ringway.tasks import substitutes
from ringway.tasks.prepared import Prepared as Prepared
from ringway.tasks.prepared import PreparedJob as PreparedJob
from ringway.tasks.prepared import current
from ringway.worker import hooks

if TYPE_CHECKING:
    from datetime import datetime

    from ringway import aio
    from ringway.blocking import JobHandle, Queue
    from ringway.core.options import OptionValues
    from ringway.pool.settings import Stop
    from ringway.tasks.outlet import Outlet, ServerOutlet

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
Item = TypeVar("Item")
H = TypeVar("H", bound=hooks.Hook)

SHAPES_MAX = 16
"""How many ways to pass its arguments a task remembers, to skip their check."""
apps: WeakSet[Tasks] = WeakSet()
"""All of this process, so that a pool also finds the tasks behind a wrapper."""


def current_job() -> Job:
    """The job of the task that is running, for its ``id``, ``progress()`` and ``cancelled``."""
    try:
        return current.get()
    except LookupError:
        raise RuntimeError(
            "no job runs in this thread: put the task, or use ringway.testing.running()"
        ) from None


@contextmanager
def running(job: Job) -> Iterator[Job]:
    """Makes a job the :func:`current_job` of tasks that are called directly."""
    token, leave_trace = current.set(job), traces.enter(job)
    try:
        yield job
    finally:
        if leave_trace:
            leave_trace()
        current.reset(token)


class Decorator(Protocol):
    """The value of ``app.task(...)``."""

    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]], /
    ) -> Task[P, Coroutine[Any, Any, T], T]: ...
    @overload
    def __call__(
        self, function: Callable[P, AsyncIterator[T]], /
    ) -> Task[P, AsyncIterator[T], list[T]]: ...
    @overload
    def __call__(self, function: Callable[P, Iterator[T]], /) -> Task[P, Iterator[T], list[T]]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> Task[P, T, T]: ...


class Tasks:
    """The tasks of one queue. ``ringway work QUEUE --python module:app`` or :meth:`work` runs them.

    Each process connects at its first put, with ``address`` and further arguments of
    :func:`ringway.connect`. If the queue tracks no jobs then, and the user may change that, it
    begins to keep their outcomes for ``track``. With ``track=None`` the queue stays as it is.
    The queue also gets the ``options``, which are those of :meth:`ringway.Client.declare`.
    ``on_commit`` is the default of :meth:`Task.options`. Without it, a put within a transaction of
    Django waits for the commit.
    """

    def __init__(
        self,
        queue: str,
        address: str | None = None,
        *,
        track: Seconds | str | None = "1d",
        on_commit: OnCommit = None,
        options: OptionValues | None = None,
        **connection: Any,
    ) -> None:
        self.name = arguments.name(queue, "queue")
        self.tasks: dict[str, Task[..., Any, Any]] = {}
        self.hooks: list[hooks.Opener] = []
        self.on_commit = on_commit
        self.track_ms = arguments.milliseconds(track, "track", arguments.U64)
        self.options: dict[str, Any] = {}
        """Those of the queue, as the fields of a request."""
        if options:
            from ringway.core.options import patch_of

            self.options = patch_of(options)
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
    def task(
        self, function: Callable[P, AsyncIterator[T]], /
    ) -> Task[P, AsyncIterator[T], list[T]]: ...
    @overload
    def task(self, function: Callable[P, Iterator[T]], /) -> Task[P, Iterator[T], list[T]]: ...
    @overload
    def task(self, function: Callable[P, T], /) -> Task[P, T, T]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        retries: int | None = None,
        timeout: Seconds | str | None = None,
        on_failure: Task[..., Any, Any] | str | None = None,
        backoff: Seconds | str | None = None,
        backoff_max: Seconds | str = "1h",
        headers: Mapping[str, Text] | None = None,
    ) -> Decorator: ...
    def task(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        retries: int | None = None,
        timeout: Seconds | str | None = None,
        on_failure: Task[..., Any, Any] | str | None = None,
        backoff: Seconds | str | None = None,
        backoff_max: Seconds | str = "1h",
        headers: Mapping[str, Text] | None = None,
    ) -> Any:
        """Makes a function a task, which has the function's name unless it gets another.

        It runs again up to ``retries`` times, whatever has ended an attempt. This replaces the
        limit of its pool, but a ``deliveries_max`` that was set for its queue is a ceiling.
        ``timeout`` is the time limit of one attempt. ``on_failure`` is a task of this queue, or its
        name, for a :class:`ringway.FailedJob`. ``backoff`` is the pause after the first exception,
        in place of the queue's. It doubles up to ``backoff_max``. Its jobs get the ``headers``.
        """
        more: dict[str, Any] = dict(timeout=timeout, on_failure=on_failure, headers=headers)
        more |= dict(backoff=backoff, backoff_max=backoff_max)
        if function is None:
            return partial(self.task, name=name, retries=retries, **more)
        name = arguments.name(name or getattr(function, "__name__", ""))
        if not callable(function) or not name:
            raise InvalidArgument(f'{function!r} is no named function: write task(name="...")')
        if name in self.tasks:
            raise InvalidArgument(f'{self.name} has a task {name} already: write task(name="...")')
        if retries is not None:
            retries = arguments.whole(retries, "retries", arguments.U32 - 1)
        self.tasks[name] = Task(self, function, name, retries, **more)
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

    def ajob(self, id: Label) -> aio.JobHandle[Any]:
        """Like :meth:`job`, with methods that are coroutines."""
        from ringway.tasks.awaiting import AwaitedJob

        return AwaitedJob(self, self.job(id))

    def put_many(self, jobs: Iterable[PreparedJob[T]]) -> list[JobHandle[T]]:
        """Puts the jobs of :meth:`Task.prepare` in their order, in few requests, and each once.

        It stops at the first job that cannot be stored. The ``unstored`` of that error has the ids
        of this job and all later ones.
        """
        with Reading(jobs):
            return self._put_all(list(jobs))

    def _put_all(self, prepared: list[PreparedJob[T]]) -> list[JobHandle[T]]:
        outlet = self.outlet()
        for job in prepared:
            if not isinstance(job, PreparedJob) or job.task.app.name != self.name:
                raise InvalidArgument(f"{job!r} is no job for {self.name}: use task.prepare(...)")
        handles = [job.handle(outlet) for job in prepared]

        def store(pairs: list[tuple[PreparedJob[T], JobHandle[T]]]) -> None:
            duplicates = self.outlet().put_many([job.new for job, _ in pairs])
            for (_, handle), is_duplicate in zip(pairs, duplicates, strict=True):
                handle.duplicate = is_duplicate

        both = zip(prepared, handles, strict=True)
        for on_commit, alike in groupby(both, lambda pair: pair[0].on_commit):
            pairs = list(alike)
            put_after_commit(on_commit, self, (job.new for job, _ in pairs), partial(store, pairs))
        return handles

    async def aput_many(self, jobs: Iterable[PreparedJob[T]]) -> list[aio.JobHandle[T]]:
        """Like :meth:`put_many`, without blocking the event loop."""
        from ringway.tasks.awaiting import AwaitedJob, aside

        with Reading(jobs):
            return [AwaitedJob(self, job) for job in await aside(self.put_many, list(jobs))]

    def work(
        self,
        concurrency: int = 1,
        *,
        attempts: int | None = None,
        timeout: Seconds | str | None = None,
        drain: Seconds | str = 30,
        stop: Stop | None = None,
        idle: Seconds | str | None = None,
        move_sessions: bool = False,
    ) -> None:
        """Runs the tasks in this process: async ones in an event loop, and plain ones in threads.

        :meth:`ringway.Queue.work` explains the arguments.
        """
        from ringway.pool import loops

        limits: dict[str, Any] = dict(attempts=attempts, timeout=timeout, drain=drain, stop=stop)
        loops.run(self.awork(concurrency, idle=idle, move_sessions=move_sessions, **limits))

    async def awork(
        self,
        concurrency: int = 1,
        *,
        attempts: int | None = None,
        timeout: Seconds | str | None = None,
        drain: Seconds | str = 30,
        stop: Stop | None = None,
        idle: Seconds | str | None = None,
        move_sessions: bool = False,
    ) -> None:
        """Like :meth:`work`, in the running event loop."""
        limits: dict[str, Any] = dict(attempts=attempts, timeout=timeout, drain=drain, stop=stop)
        await self.work_with(self, concurrency, idle=idle, move_sessions=move_sessions, **limits)

    async def work_with(
        self, handle: Callable[[Job], Any], concurrency: int, **limits: Any
    ) -> None:
        """Runs a handler for the jobs of the queue, which is declared if it is missing."""
        from ringway import aio

        async with aio.connect(**self._connection) as client:
            await aio.Queue(client, self.name, True).work(handle, concurrency, **limits)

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
        from ringway.tasks.outlet import ServerOutlet

        outlet = ServerOutlet(self, self.track_ms, self._connection)
        return self._outlets.setdefault(os.getpid(), outlet)

    def task_attempts(self) -> dict[str, int]:
        """The limits of the tasks that have one, for jobs that do not carry them. An entry that
        begins with "timeout" and a tab has a time limit in milliseconds."""
        terms = [(name, task.terms) for name, task in self.tasks.items()]
        times = {f"timeout\t{name}": ceil(it.timeout * 1000) for name, it in terms if it.timeout}
        return {name: it.attempts for name, it in terms if it.attempts} | times

    def task_handlers(self) -> dict[str, str]:
        """The failure handler of each task, or an empty name, for jobs that do not carry one."""
        return {name: task._headers.get(ON_FAILURE, "") for name, task in self.tasks.items()}

    def job_terms(self, job: Job) -> Terms:
        """How :meth:`work` runs a job. One of a schedule or a step may not carry its limits."""
        task = self.tasks.get(task_in(job.payload) or "")
        return task.terms if task else Terms()

    def __call__(self, job: Job) -> str | Awaitable[str]:
        """Runs the task that a job names. This is the function of the pool."""
        try:
            name, args, kwargs = read_call(job.payload)
        except Reject:
            # A task in another language may have a payload of its own.
            name = job.headers.get(TASK, b"").decode(errors="replace")
            if not name or name in self.tasks:
                raise
        if name not in self.tasks:
            known = ", ".join(sorted(self.tasks)) or "none"
            raise CannotRun(f"the pool of {self.name} has no task {name!r}; its tasks: {known}")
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
        self,
        app: Tasks,
        function: Callable[P, R],
        name: str,
        retries: int | None,
        timeout: Seconds | str | None = None,
        on_failure: Task[..., Any, Any] | str | None = None,
        backoff: Seconds | str | None = None,
        backoff_max: Seconds | str = "1h",
        headers: Mapping[str, Text] | None = None,
    ) -> None:
        update_wrapper(self, function, updated=())
        self.app = app
        self.name = name
        self.retries = retries
        self._function = function
        # A decorator may supply arguments, so those of the inner function do not count.
        self._signature = hints.signature(function, follow_wrapped=False)
        self._fitting: set[tuple[object, ...]] = set()
        """The numbers and names of arguments that have fitted the signature."""
        self._annotations = Annotations(function, name)
        attempts = 0 if retries is None else retries + 1
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        inner = inspect.unwrap(function)
        self.is_generator = inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)
        self._backoff = None if backoff is None else arguments.seconds(backoff, "backoff")
        self._backoff_max = arguments.seconds(backoff_max, "backoff_max")
        self.terms = Terms(is_async, attempts, arguments.seconds(timeout, "timeout"))
        self._headers = {TASK: name} | ({ATTEMPTS: str(attempts)} if attempts else {})
        self._headers |= self._limits(timeout, on_failure)
        self._own_headers = _checked(headers)
        self._plain = {"tenant": None, "headers": self._own_headers | self._headers}
        """The attributes of a job without options."""

    def __repr__(self) -> str:
        return f"<Task {self.name} of {self.app.name}>"

    def __reduce__(self) -> str:
        return self.__qualname__

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function here, without a job."""
        return self._function(*args, **kwargs)

    def put(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Puts a job that calls the function with these arguments. It gets a random id."""
        return self.prepare(*args, **kwargs).put()

    async def aput(self, /, *args: P.args, **kwargs: P.kwargs) -> aio.JobHandle[T]:
        """Like :meth:`put`, without blocking the event loop. The job's methods are coroutines."""
        return await self.prepare(*args, **kwargs).aput()

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Lets a worker call the function, and returns its result: see :meth:`Prepared.call`."""
        return self.options().call(*args, **kwargs)

    async def acall(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Like :meth:`call`, without blocking the event loop."""
        return await self.options().acall(*args, **kwargs)

    def stream(
        self: Task[P, Any, list[Item]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Iterator[Item]:
        """Lets a worker run the generator, and yields its items: see :meth:`Prepared.stream`."""
        return self.options().stream(*args, **kwargs)

    def astream(
        self: Task[P, Any, list[Item]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[Item]:
        """Like :meth:`stream`, without blocking the event loop."""
        return self.options().astream(*args, **kwargs)

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> PreparedJob[T]:
        """A job with these arguments, for :meth:`Tasks.put_many`."""
        payload = self.payload(*args, **kwargs)
        return PreparedJob(self, payload, None, self._plain, self.app.on_commit)

    def options(
        self,
        *,
        id: Label | None = None,
        tenant: Label | None = None,
        delay: Seconds | str = 0,
        at: datetime | float | None = None,
        ttl: Seconds | str | None = None,
        priority: int = 0,
        key: Text | None = None,
        on_commit: OnCommit = None,
        timeout: Seconds | str | None = None,
        on_failure: Task[..., Any, Any] | str | None = None,
        keep_earlier: bool = False,
        session: Text | None = None,
        headers: Mapping[str, Text] | None = None,
        deadline: Seconds | str | None = None,
    ) -> Prepared[P, T]:
        """The task with attributes for its job; see :class:`ringway.NewMessage`.

        With ``on_commit``, the job is stored after the commit of the current transaction, and not
        after a rollback. It is True for Django's default database, the alias of another one, or a
        function that gets a callback and calls it after the commit. False stores it at once.
        ``timeout`` and ``on_failure`` replace those of :meth:`Tasks.task`, and ``headers`` add to
        its headers. Jobs of one ``session`` go to the same worker, one after the other.
        ``deadline`` is how long a call or a stream may take in all.
        """
        tenant = None if tenant is None else arguments.label(tenant, "tenant")
        attributes: dict[str, Any] = dict(delay=delay, at=at, ttl=ttl, priority=priority, key=key)
        attributes |= {
            "tenant": tenant,
            "headers": {
                **self._own_headers,
                **_checked(headers),
                **self._headers,
                **self._limits(timeout, on_failure),
                **({} if session is None else {SESSION: session}),
            },
            "keep_earlier": arguments.switch(keep_earlier, "keep_earlier"),
        }
        on_commit = self.app.on_commit if on_commit is None else on_commit
        id = None if id is None else arguments.new_id(id)
        seconds = None if deadline is None else arguments.forever(deadline, "deadline")
        return Prepared(self, id, attributes, on_commit, seconds)

    def payload(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """The payload of a job with these arguments, for example for a schedule."""
        self._check(args, kwargs, InvalidArgument)
        payload = write_call(self.name, args, kwargs)
        if TIMEOUT in self._headers or ON_FAILURE in self._headers or self._own_headers:
            payload = LimitedCall(payload)
            payload.headers = self._own_headers | self._headers
        return payload

    def job(self, id: Label) -> JobHandle[T]:
        """Like :meth:`Tasks.job`, for a job of this task and with the type of its result."""
        job = self.app.job(id)
        job.task = self.name
        return job

    def ajob(self, id: Label) -> aio.JobHandle[T]:
        """Like :meth:`job`, with methods that are coroutines."""
        from ringway.tasks.awaiting import AwaitedJob

        return AwaitedJob(self.app, self.job(id))

    def run(self, job: Job, args: Any, kwargs: Any) -> str | Awaitable[str]:
        """Calls the function for a job, and returns its result as JSON."""
        try:
            self._check(args, kwargs, CannotRun)
        except CannotRun:
            if args or kwargs or not is_step(job):
                raise
            # The server leaves out an empty payload, since other tasks have no parameter.
            self._check(args := [""], kwargs, CannotRun)
        self._annotations.apply(job, args, kwargs)
        job.deliveries_max = 0 if self.retries is None or job.has_own_limit else self.retries + 1
        if self._backoff is not None:
            # Jobs that have failed together do not return together.
            doubled = self._backoff * 2.0 ** min(job.deliveries - 1, 64) * (1 + random() / 4)
            job.retry_delay = min(doubled, max(self._backoff, self._backoff_max))
        work: Callable[[], Any] = partial(self._function, *args, **kwargs)
        with running(job):
            if self.app.hooks and self.terms.is_async:
                return self._finish(job, work, self.app.hooks)
            # A result that cannot be written fails within the hooks, so that they roll back.
            write = partial(self._call, job, work)
            written = hooks.call(self.app.hooks, job, write) if self.app.hooks else write()
        return self._write(job, None) if written is None else written

    def _call(self, job: Job, work: Callable[[], Any]) -> str | Awaitable[str]:
        result = work()
        if inspect.isawaitable(result) or inspect.isasyncgen(result):
            return self._finish(job, lambda: result, ())
        if inspect.isgenerator(result):
            result = streams.send(result, job, self.name)
        return self._write(job, result)

    async def _finish(
        self, job: Job, work: Callable[[], Any], around: Sequence[hooks.Opener]
    ) -> str:
        async def write() -> str:
            if inspect.isasyncgen(result := work()):
                result = streams.send_async(result, job, self.name)
            return self._write(job, await result)

        with running(job):
            written: str | None = await hooks.call_async(around, job, write)
        return self._write(job, None) if written is None else written

    def _write(self, job: Job, result: object) -> str:
        with_types = not job.has_caller or job.has_header(streams.TYPED)
        return write_result(result, self.name, with_types)

    def _check(self, args: Any, kwargs: Any, refusal: type[Exception]) -> None:
        if (shape := (len(args), *kwargs)) in self._fitting:
            return
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise refusal(f"wrong arguments for the task {self.name}: {error}") from None
        if len(self._fitting) < SHAPES_MAX:
            self._fitting.add(shape)

    def _limits(
        self, timeout: Seconds | str | None, on_failure: Task[..., Any, Any] | str | None
    ) -> dict[str, str]:
        """The headers for these options."""
        headers = {}
        if timeout is not None:
            if not (timeout_ms := arguments.milliseconds(timeout, "timeout")):
                raise InvalidArgument("timeout is 0: pass a time, or leave it out")
            headers[TIMEOUT] = str(timeout_ms)
        if isinstance(on_failure, Task):
            if on_failure.app.name != self.app.name:
                raise InvalidArgument(f"on_failure is {on_failure!r}: use one of {self.app.name}")
            on_failure._check([None], {}, InvalidArgument)
            on_failure = on_failure.name
        if on_failure is not None:
            headers[ON_FAILURE] = arguments.label(on_failure, "on_failure")
        return headers


def _checked(headers: Mapping[str, Text] | None) -> dict[str, Text]:
    """The headers of the program. Those of Ringway have options of their own."""
    pairs = arguments.pairs(headers or {}, "headers")
    if reserved := [name for name, _ in pairs if name.startswith("ringway-")]:
        raise InvalidArgument(f"the header {reserved[0]!r} belongs to Ringway: use its option")
    return dict(headers or {})
