"""The threads in which the tasks of a unit test run, and the exceptions that end the test."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from importlib import import_module
from typing import Any, TypeVar

from ringway.worker.databases import DJANGO

T = TypeVar("T")


def in_thread(work: Callable[..., T], *arguments: Any) -> T:
    """Calls a function in a new thread, with the context variables of this one."""

    def call() -> T:
        # asgiref hides its variables from a new thread, and with them the way back to the test's.
        if adopt := getattr(sys.modules.get("asgiref.sync"), "_restore_context", None):
            adopt(copy_context())
        return work(*arguments)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, call).result()


def at_once(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits nothing."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("only a wait in the loop of a test is suspended")


def outside_of_loop(work: Callable[[], None]) -> None:
    """Calls plain code. Django refuses its queries in the thread of an async test, so it then runs
    in the thread that has the test's transaction."""
    if DJANGO in sys.modules and _has_loop():
        in_thread(asyncio.run, import_module("asgiref.sync").sync_to_async(work)())
    else:
        work()


def serving_queries(work: Callable[[], T]) -> T:
    """Calls a function that waits for async code. Django's queries of that code come back to this
    thread, and so belong to the test's transaction."""
    if DJANGO not in sys.modules:
        return work()

    async def wait() -> tuple[Any, BaseException | None]:
        try:
            return await asyncio.to_thread(work), None
        except BaseException as error:  # an event loop would end at some of these
            return None, error

    result: T
    result, error = import_module("asgiref.sync").async_to_sync(wait)()
    if error:
        raise error
    return result


class Interrupts:
    """Within its ``with`` block, tells Ctrl-C from a KeyboardInterrupt that a task raises."""

    def __enter__(self) -> Interrupts:
        self._has_come = self.is_cancelled = False
        self._handler: Any = signal.getsignal(signal.SIGINT)
        if callable(self._handler) and threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGINT, self._note)
        return self

    def __exit__(self, *_: object) -> None:
        if signal.getsignal(signal.SIGINT) == self._note:
            signal.signal(signal.SIGINT, self._handler)

    def ends_test(self, error: BaseException) -> bool:
        """Whether an exception is for the test: Ctrl-C, or a skip or a failure of pytest."""
        if isinstance(error, KeyboardInterrupt):
            return self._has_come
        return any(kind.__module__ == "_pytest.outcomes" for kind in type(error).__mro__)

    async def run_in_loop(self, work: Awaitable[T]) -> T:
        """Runs a task in the loop of the test. ``is_cancelled`` tells a cancellation of the test
        from one that the task raises."""

        async def outcome() -> tuple[Any, BaseException | None]:
            try:
                return await work, None
            except BaseException as error:  # an event loop would end at some of these
                return None, error

        task = asyncio.ensure_future(outcome())
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            self.is_cancelled = True
            task.cancel()
            raise
        result: T
        result, error = task.result()
        if error:
            raise error
        return result

    def _note(self, *arguments: Any) -> None:
        self._has_come = True
        self._handler(*arguments)


def _has_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
