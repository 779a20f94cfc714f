"""The event loop of a worker. It lasts as long as the worker, and also runs between jobs, so that
sessions, connections and background tasks of one job serve the next."""

from __future__ import annotations

import asyncio
import inspect
import socket
import warnings
from collections.abc import Awaitable
from types import NoneType
from typing import Any


class Loop:
    """Created in the worker, for the first job that returns an awaitable."""

    def __init__(self, jobs: socket.socket) -> None:
        self._jobs = jobs.fileno()
        self._loop = current_loop()
        asyncio.set_event_loop(self._loop)
        self._job: asyncio.Task[Any] | None = None
        self._is_watching = self._is_idle = False

    def finish(self, awaitable: Awaitable[Any]) -> Any:
        """Returns the result of a job. Takes one turn of the loop less than run_until_complete."""
        task = self._loop.create_task(self._complete(awaitable))
        self._job = task
        task.add_done_callback(self._stop)  # for a task that is cancelled before it begins
        try:
            while not task.done():
                self._loop.run_forever()
        finally:
            self._job = None
            # A signal handler has raised. The job must not go on beside its next attempt.
            if not task.done():
                self._cancel({task})
        result, error = task.result()
        if error is not None:
            raise error
        return result

    def cancel_job(self) -> bool:
        """Cancels the task of the job, from a signal handler. Returns False if there is none."""
        if self._job is not None:
            self._loop.call_soon_threadsafe(self._job.cancel)
        return self._job is not None

    def idle(self) -> None:
        """Runs until a job may have arrived."""
        if not self._is_watching:
            self._loop.add_reader(self._jobs, self._notice)
        self._is_watching = self._is_idle = True
        try:
            self._loop.run_forever()
        finally:
            self._is_idle = False

    def end(self) -> None:
        """Cancels background tasks like ``asyncio.run``. Exit handlers can still use the loop."""
        self._unwatch()
        if tasks := asyncio.all_tasks(self._loop):
            self._cancel(tasks)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

    def is_closed(self) -> bool:
        """Whether the program has closed the loop."""
        return self._loop.is_closed()

    async def _complete(self, result: Any) -> tuple[Any, BaseException | None]:
        try:
            result = await result
            while type(result) not in (bytes, str, NoneType) and inspect.isawaitable(result):
                result = await result
        except BaseException as error:
            return None, error
        finally:
            if self._job is not None:
                self._job.remove_done_callback(self._stop)
                self._loop.stop()
        return result, None

    def _stop(self, task: asyncio.Task[Any]) -> None:
        if task is self._job:
            self._loop.stop()

    def _notice(self) -> None:
        if self._is_idle:
            self._loop.stop()
        else:  # the next job waits, and would wake the loop without a pause
            self._unwatch()

    def _unwatch(self) -> None:
        self._loop.remove_reader(self._jobs)
        self._is_watching = False

    def _cancel(self, tasks: set[Any]) -> None:
        for task in tasks:
            task.cancel()
        self._loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))


def current_loop() -> asyncio.AbstractEventLoop:
    """The loop that the import has set, to which its objects may be bound, or else a new one."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        try:
            loop = asyncio.get_event_loop()
        except RuntimeError:
            return asyncio.new_event_loop()
    return asyncio.new_event_loop() if loop.is_closed() else loop
