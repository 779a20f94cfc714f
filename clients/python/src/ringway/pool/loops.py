"""The event loops that a pool starts itself, which outlast jobs that hang."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from typing import Any

from ringway.pool.settings import ABANDONED_MAX, CANCEL_GRACE_SECONDS


def new_loop() -> asyncio.AbstractEventLoop:
    """A loop for jobs."""
    loop = asyncio.new_event_loop()
    loop.set_default_executor(_Threads())
    return loop


def run(work: Coroutine[Any, Any, None]) -> None:
    """Like ``asyncio.run``."""
    if asyncio._get_running_loop():
        work.close()
        raise RuntimeError("an event loop is running: write `await app.awork()`")
    asyncio.set_event_loop(loop := new_loop())
    main = loop.create_task(work)
    try:
        loop.run_until_complete(main)
    except KeyboardInterrupt:
        main.cancel()  # that drains the pool
        loop.run_until_complete(asyncio.wait([main]))
        raise
    finally:
        close(loop)
        asyncio.set_event_loop(None)


def close(loop: asyncio.AbstractEventLoop) -> None:
    """Cancels the tasks of a loop, and gives them a few seconds."""
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=CANCEL_GRACE_SECONDS))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()


class _Threads(ThreadPoolExecutor):
    """For ``asyncio.to_thread``. The usual executor has few threads, and the exit joins them."""

    def __init__(self) -> None:
        super().__init__()
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._resting = threading.Semaphore(0)
        self._started = 0

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if not self._resting.acquire(blocking=False) and self._started < 2 * ABANDONED_MAX:
            threading.Thread(target=self._serve, name="ringway-call", daemon=True).start()
            self._started += 1
        future: Future[Any] = Future()
        self._calls.put((future, partial(call, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        for _ in range(self._started):
            self._calls.put(None)

    def _serve(self) -> None:
        while item := self._calls.get():
            if item[0].set_running_or_notify_cancel():
                try:
                    item[0].set_result(item[1]())
                except BaseException as error:
                    item[0].set_exception(error)
            del item  # a resting thread must not keep a payload
            self._resting.release()
