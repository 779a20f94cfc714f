"""Calls the handler of a pool: a plain function in threads, and an async one in an event loop.

With :mod:`ringway.aio` that is the program's loop. The blocking client starts one in a thread when
the first job needs it.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any

from ringway.core import held
from ringway.core.job import Job, Terms
from ringway.errors import InvalidArgument
from ringway.pool import loops, outcomes
from ringway.pool.outcomes import Outcome
from ringway.pool.runs import Run
from ringway.pool.settings import Handler
from ringway.worker import databases, hooks

Tell = Callable[..., None]
"""Calls a function with arguments in the loop of the engine, from any thread."""


class Runner:
    """Its public methods are called in the loop of the engine, and so is ``returned``."""

    def __init__(
        self,
        handle: Handler,
        loop: object,
        tell: Tell,
        returned: Callable[[Run, Outcome], None],
    ) -> None:
        if not callable(handle):
            raise InvalidArgument(f"handle is {handle!r}: pass a function that takes a job")
        self._handle, self._tell, self._returned = handle, tell, returned
        is_async = any(map(inspect.iscoroutinefunction, (handle, type(handle).__call__)))
        self._terms = Terms(is_async)
        self._has_tasks = hasattr(type(handle), "job_terms")
        self._loop = loop if isinstance(loop, asyncio.AbstractEventLoop) else None
        self._shares_loop = self._loop is not None
        self._starting = threading.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._cancellable: dict[Run, asyncio.Task[Any]] = {}
        self._for_threads: SimpleQueue[Run | None] = SimpleQueue()
        self._threads = self._idle_threads = 0
        self._is_closed = False

    def terms_of(self, job: Job) -> Terms:
        """Those of the job's task, if the handler has tasks."""
        handle: Any = self._handle
        terms: Terms = handle.job_terms(job) if self._has_tasks else self._terms
        return terms

    def start(self, run: Run) -> None:
        """Begins the handler in an empty context. A copy would share the objects of its caller."""
        try:
            if run.terms.is_async:
                work = partial(self._handle, run.job)
                return self._in_loop(Context().run, self._create_task, run, work)
            if not self._idle_threads:
                threading.Thread(target=self._serve, name="ringway-job", daemon=True).start()
                self._threads, self._idle_threads = self._threads + 1, 1
        except RuntimeError as error:  # the process cannot have another thread
            return self._returned(run, outcomes.of_error(run.job, error))
        self._idle_threads -= 1
        self._for_threads.put(run)

    def stop(self, run: Run, reason: str) -> None:
        """Cancels an async handler, once. A thread finds ``job.cancelled`` set."""
        if not run.stop_reason:
            run.stop_reason = reason
            if self._loop:
                self._in_loop(self._cancel, run)

    def through_loop(self, call: Callable[[], None]) -> None:
        """Makes a call in the loop of the engine, as soon as the loop of the jobs responds."""
        if self._loop:
            self._in_loop(self._tell, call)
        else:
            call()

    def close(self) -> None:
        """Ends the threads when they are idle."""
        for _ in range(self._threads):
            self._for_threads.put(None)
        with self._starting:
            self._is_closed = True
        if self._loop and not self._shares_loop:
            self._in_loop(self._loop.stop)

    def _serve(self) -> None:
        while run := self._for_threads.get():
            self._tell(self._rest, run, Context().run(self._call, run))
            del run  # an idle thread must not keep a payload
        databases.close_thread()

    def _rest(self, run: Run, outcome: Outcome | None) -> None:
        self._idle_threads += 1
        if outcome:
            self._returned(run, outcome)

    def _call(self, run: Run) -> Outcome | None:
        """Returns None if the handler has returned an awaitable, which continues in the loop."""
        hooks.finisher.set(self._finish_from_thread)
        self._note_held(run)
        try:
            if databases.DJANGO in sys.modules:
                result = databases.within_job(partial(self._handle, run.job))
            else:
                result = self._handle(run.job)
            if not inspect.isawaitable(result):
                return outcomes.of_result(run.job, result)
            self._job_loop().call_soon_threadsafe(self._create_task, run, lambda: result)
            return None
        except BaseException as error:
            return outcomes.of_error(run.job, error, run.stop_reason)

    def _finish_from_thread(self, awaitable: Awaitable[Any]) -> Any:
        """Runs an async hook of a plain task."""
        finishing = _finished(lambda: awaitable)
        return asyncio.run_coroutine_threadsafe(finishing, self._job_loop()).result()

    def _create_task(self, run: Run, work: Callable[[], Any]) -> None:
        task = asyncio.get_running_loop().create_task(self._await(run, work))
        self._tasks.add(task)
        task.add_done_callback(partial(self._note_end, run))

    def _note_end(self, run: Run, task: asyncio.Task[None]) -> None:
        """A task that the program cancels before its first step cannot report that itself."""
        self._tasks.discard(task)
        if task.cancelled():
            outcome = outcomes.of_error(run.job, asyncio.CancelledError(), run.stop_reason)
            self._tell(self._returned, run, outcome)

    async def _await(self, run: Run, work: Callable[[], Any]) -> None:
        self._note_held(run)
        cancellable = partial(self._finish, run, work)
        try:
            if databases.DJANGO in sys.modules:
                cancellable = partial(databases.within_async_job, cancellable)
            outcome = outcomes.of_result(run.job, await cancellable())
        except GeneratorExit:
            raise
        except BaseException as error:
            outcome = outcomes.of_error(run.job, error, run.stop_reason)
        self._tell(self._returned, run, outcome)

    async def _finish(self, run: Run, work: Callable[[], Any]) -> Any:
        """A handler that is stopped before its start still begins, so that it can clean up."""
        task = asyncio.current_task()
        assert task, "this runs in the task of the job"
        self._cancellable[run] = task
        if run.stop_reason:
            asyncio.get_running_loop().call_soon(self._cancel, run)
        try:
            return await _finished(work)
        finally:
            self._cancellable.pop(run, None)

    def _cancel(self, run: Run) -> None:
        if task := self._cancellable.pop(run, None):
            task.cancel()

    def _in_loop(self, call: Callable[..., object], *arguments: Any) -> None:
        if self._shares_loop:
            call(*arguments)
        else:
            self._job_loop().call_soon_threadsafe(call, *arguments)

    def _job_loop(self) -> asyncio.AbstractEventLoop:
        with self._starting:
            if self._loop is None and not self._is_closed:
                loop = loops.new_loop()
                threading.Thread(
                    target=_run, args=[loop], name="ringway-requests", daemon=True
                ).start()
                self._loop = loop
        if self._loop is None:
            raise RuntimeError("the pool has ended")
        return self._loop

    def _note_held(self, run: Run) -> None:
        held.in_context.set(partial(held.value, *run.identity))


async def _finished(work: Callable[[], Any]) -> Any:
    result = work()
    while inspect.isawaitable(result):
        result = await result
    return result


def _run(loop: asyncio.AbstractEventLoop) -> None:
    """Runs a loop until it is stopped, and then ends its tasks as ``asyncio.run`` does."""
    asyncio.set_event_loop(loop)
    while True:
        with suppress(SystemExit, KeyboardInterrupt):  # of a task that a job has started
            loop.run_forever()
            break
    loops.close(loop)
