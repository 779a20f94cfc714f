"""The threads of the event loops that a pool starts itself."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from typing import Any

from ringway.pool.settings import ABANDONED_MAX


class Threads(ThreadPoolExecutor):
    """For ``asyncio.to_thread``. The usual executor has few threads, and the exit joins them."""

    def __init__(self) -> None:
        super().__init__()
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._resting = threading.Semaphore(0)
        self._started = 0

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Makes the call in a thread that rests, or in a new one."""
        if not self._resting.acquire(blocking=False) and self._started < 2 * ABANDONED_MAX:
            threading.Thread(target=self._serve, name="ringway-call", daemon=True).start()
            self._started += 1
        future: Future[Any] = Future()
        self._calls.put((future, partial(call, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Lets each thread end after its call, without waiting for that."""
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
