"""Background threads and the waits for them, also where gevent or eventlet has patched threads.

Such a process has a scheduler in each native thread. A patched lock only wakes a greenlet of its
own thread, and a native lock stops all greenlets of the waiting one. So waits across threads poll.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
import time
from collections.abc import Callable
from types import BuiltinFunctionType

from ringway.core.ticket import Lock

PAUSE_SECONDS = 0.0002, 0.02
"""The shortest and the longest pause of a wait that polls."""


def is_cooperative() -> bool:
    """Whether gevent or eventlet has replaced threads with greenlets."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)


def lock_across_threads() -> Lock:
    """A lock for which this thread waits, and which another native thread releases."""
    return PolledLock() if is_cooperative() else threading.Lock()


class PolledLock:
    """Implements :class:`ringway.core.ticket.Lock`. ``pause`` spends up to the given seconds."""

    def __init__(self, pause: Callable[[float], object] | None = None) -> None:
        self._pause = pause or time.sleep
        self._is_held = False

    def acquire(self) -> bool:
        """Waits for a release. The pauses add about a tenth to the time of the wait."""
        began, (least, most) = time.monotonic(), PAUSE_SECONDS
        while self._is_held:
            self._pause(min(max((time.monotonic() - began) / 10, least), most))
        self._is_held = True
        return True

    def release(self) -> None:
        """Ends the wait."""
        self._is_held = False


class Background:
    """A daemon thread. In a patched process it is a greenlet only if the main thread starts it,
    since the scheduler of a pool's thread does not run between the jobs of that pool."""

    def __init__(self, work: Callable[[], None], name: str) -> None:
        self._work = work
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._is_greenlet = is_cooperative() and _is_main_thread()
        self._never = None if is_cooperative() else threading.Lock()
        self._native_id: int | None = None
        self._is_alive = False

    def start(self) -> None:
        """Raises RuntimeError if the process cannot have another thread."""
        self._is_alive = True
        try:
            if self._is_greenlet or not is_cooperative():
                self._thread.start()
            else:
                _native_starter()(self._run, ())
        except RuntimeError:
            self._is_alive = False
            raise

    def make_lock(self) -> Lock:
        """A lock for which the caller waits, and which this thread releases."""
        return threading.Lock() if self._shares_scheduler() else lock_across_threads()

    def join(self) -> None:
        """Waits for the end of the thread, unless it is the caller."""
        if self._shares_scheduler() or not is_cooperative():
            if self._thread.is_alive() and threading.current_thread() is not self._thread:
                self._thread.join()
        elif self._native_id != threading.get_native_id():
            while self._is_alive:
                time.sleep(PAUSE_SECONDS[1])

    def _shares_scheduler(self) -> bool:
        return self._is_greenlet and self._native_id == threading.get_native_id()

    def _run(self) -> None:
        self._native_id = threading.get_native_id()
        try:
            self._work()
        finally:
            self._is_alive = False
        # After a patch, `threading` cannot find an earlier thread, and would fail at its end.
        while self._never and is_cooperative():
            self._never.acquire()


def _is_main_thread() -> bool:
    """On Linux it has the id of its process. Python does not always update its own after a fork."""
    return threading.get_native_id() in (os.getpid(), threading.main_thread().native_id)


def _native_starter() -> Callable[[Callable[[], None], tuple[()]], object]:
    """The function ``start_new_thread`` as it was before the patch."""
    start = _thread.start_new_thread
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("_thread"):
        start = gevent.get_original("_thread", "start_new_thread")
    elif eventlet := sys.modules.get("eventlet.patcher"):
        start = eventlet.original("_thread").start_new_thread
    return start
