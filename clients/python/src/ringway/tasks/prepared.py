"""A task with the options of its job, and a job that is ready to be put."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar

from ringway.core import streams, traces
from ringway.core.commits import OnCommit, put_after_commit
from ringway.core.job import TASK, Job
from ringway.errors import Conflict, InvalidArgument

if TYPE_CHECKING:
    from ringway import aio
    from ringway.blocking import JobHandle
    from ringway.tasks.app import Task
    from ringway.tasks.outlet import Outlet
    from ringway.tasks.putting import NewJob

P = ParamSpec("P")
T = TypeVar("T")
Item = TypeVar("Item")

current: ContextVar[Job] = ContextVar("job")
"""The job of the task that is running."""


class Prepared(Generic[P, T]):
    """Made by :meth:`Task.options`."""

    def __init__(
        self,
        task: Task[P, Any, T],
        id: str | None,
        attributes: dict[str, Any],
        on_commit: OnCommit,
        deadline: float | None,
    ) -> None:
        self._deadline = deadline
        self._task = task
        self._id = id
        self._attributes = attributes
        self._on_commit = on_commit

    def put(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Puts a job. If it repeats an unfinished one, this stores nothing and returns that job.

        It waits for a server that restarts or fails over, and stores the job once. An error has the
        id of the job as its ``job_id``. :class:`ringway.Conflict` if the job with the id has
        another task, tenant or arguments, is being cancelled, or makes this put itself.
        """
        return self.prepare(*args, **kwargs).put()

    async def aput(self, /, *args: P.args, **kwargs: P.kwargs) -> aio.JobHandle[T]:
        """Like :meth:`put`, without blocking the event loop. The job's methods are coroutines."""
        return await self.prepare(*args, **kwargs).aput()

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> PreparedJob[T]:
        """A job with these options and arguments, for :meth:`Tasks.put_many`."""
        payload = self._task.payload(*args, **kwargs)
        return PreparedJob(self._task, payload, self._id, self._attributes, self._on_commit)

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Puts a job that belongs to this caller, and returns its result.

        It does not begin after the caller has left, and runs again after an exception only if its
        task has ``retries`` or a ``backoff``. :class:`ringway.JobFailed` has the last error.
        """
        from ringway.tasks import calling

        result: T = calling.result(self._called("1", args, kwargs), self._deadline)
        return result

    async def acall(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Like :meth:`call`, without blocking the event loop."""
        from ringway.tasks import calling

        result: T = await calling.awaited_result(self._called("1", args, kwargs), self._deadline)
        return result

    def stream(
        self: Prepared[P, list[Item]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Iterator[Item]:
        """Like :meth:`call`, for a generator: yields each of its items as soon as it is there.

        :class:`ringway.JobFailed` also if the job begins again after some of its items.
        """
        from ringway.tasks import calling

        return calling.items(self._called(streams.STREAM, args, kwargs), self._deadline)

    def astream(
        self: Prepared[P, list[Item]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[Item]:
        """Like :meth:`stream`, without blocking the event loop."""
        from ringway.tasks import calling

        return calling.awaited_items(self._called(streams.STREAM, args, kwargs), self._deadline)

    def _called(self, kind: str, args: Any, kwargs: Any) -> PreparedJob[T]:
        if kind == streams.STREAM and not self._task.is_generator:
            raise InvalidArgument(f"{self._task!r} is no generator: use call()")
        payload, headers = self._task.payload(*args, **kwargs), self._attributes["headers"]
        attributes = self._attributes | {"headers": headers | {streams.TYPED: kind}}
        return PreparedJob(self._task, payload, self._id, attributes, self._on_commit)


class PreparedJob(Generic[T]):
    """Made by :meth:`Task.prepare`. It has its ``id`` already, so put it only once."""

    __slots__ = ("id", "new", "on_commit", "task")

    def __init__(
        self,
        task: Task[..., Any, T],
        payload: str,
        id: str | None,
        attributes: dict[str, Any],
        on_commit: OnCommit,
    ) -> None:
        # The server knows only the connection that holds a job, which is that of the pool.
        own = current.get(None) if id and not attributes.get("keep_earlier") else None
        if own and own.id == id and own.headers.get(TASK) == task.name.encode():
            raise Conflict(
                "the running job has this id, so the put would be lost when the job ends: choose"
                " another id, or raise ringway.Postpone"
            )
        if trace := traces.headers():
            attributes = attributes | {"headers": trace | attributes["headers"]}
        self.task, self.on_commit = task, on_commit
        self.id = id or os.urandom(12).hex()
        self.new = _new_job()(payload, self.id, attributes, not id)

    def __repr__(self) -> str:
        return f"<Prepared job {self.id!r} of {self.task.app.name}>"

    def put(self) -> JobHandle[T]:
        """See :meth:`Prepared.put`."""
        app = self.task.app
        job = self.handle(app.outlet())

        def store() -> None:
            job.duplicate = app.outlet().put(self.new)

        put_after_commit(self.on_commit, app, [self.new], store)
        return job

    async def aput(self) -> aio.JobHandle[T]:
        """See :meth:`Prepared.aput`."""
        from ringway.tasks.awaiting import AwaitedJob, aside

        return AwaitedJob(self.task.app, await aside(self.put))

    def handle(self, outlet: Outlet) -> JobHandle[T]:
        """The handle of the job, which may not be stored yet."""
        job = outlet.job(self.id)
        job.task, job.tenant = self.task.name, self.new.attributes["tenant"]
        return job


@cache
def _new_job() -> type[NewJob]:
    """An import statement for each job would take a tenth of the time of ``put_many``."""
    from ringway.tasks.putting import NewJob

    return NewJob
