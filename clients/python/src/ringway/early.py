"""Notices that a loop of ``consume()`` acknowledges messages before their work has ended."""

from __future__ import annotations

import logging
import sys
import threading
import weakref
from traceback import walk_stack
from types import FrameType
from typing import Any

log = logging.getLogger("ringway")
_warned: set[str] = set()
Reader = int | weakref.ref[Any]
"""The id of a thread, or a task of asyncio. A task must not live longer for its messages."""


class Watch:
    """Watches the messages of one loop."""

    def __init__(self, source: object) -> None:
        self.passed = 0
        """How many of them the loop has acknowledged."""
        self._source = source

    def warn(self) -> None:
        """Logs the warning, once for each queue or consumer group."""
        if (name := repr(self._source)) not in _warned:
            _warned.add(name)
            log.warning(
                "the program uses messages of %s after consume() has acknowledged them. If that is "
                "their work and it fails, they are lost: do all the work in the body of the loop, "
                "or use work(handler, concurrency=N) for parallel work and take(N) for batches",
                name,
            )


class Usage:
    """What the program does with one message of a loop."""

    __slots__ = ("_reader", "_watch", "number")

    def __init__(self, watch: Watch) -> None:
        self.number = 0
        """Its place among the messages that the loop has acknowledged; 0 before that."""
        self._watch = watch
        self._reader: Reader | None = None

    def note_reading(self) -> None:
        """Notes that its payload is read. A sound program may read the previous message again."""
        if not self.number:
            self._reader = _task_or_thread()
        elif self._reader is None or self.number != self._watch.passed:
            self._watch.warn()

    def note_settling(self) -> None:
        """Notes that the program settles it."""
        if self.number:
            self._watch.warn()

    def note_passing(self, message: object) -> None:
        """Notes that the loop acknowledges it."""
        self._watch.passed = self.number = self._watch.passed + 1
        reader = self._reader
        if reader is None or reader == _task_or_thread():
            return
        if any(_has_argument(frame, message) for frame in _frames_of(reader)):
            self._watch.warn()


def _task_or_thread() -> Reader:
    # The blocking client does not import asyncio, and another thread may be importing it now.
    current_task = getattr(sys.modules.get("asyncio"), "current_task", None)
    try:
        task = current_task and current_task()
    except RuntimeError:  # no event loop runs in this thread
        task = None
    return weakref.ref(task) if task else threading.get_ident()


def _frames_of(reader: Reader) -> list[FrameType]:
    """The unfinished calls of a thread or a task."""
    if isinstance(reader, int):
        top = sys._current_frames().get(reader)
        return [frame for frame, _ in walk_stack(top)] if top else []
    task = reader()
    frames, coroutine = [], task and task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append(frame)
        coroutine = getattr(coroutine, "cr_await", None)
    return frames


def _has_argument(frame: FrameType, message: object) -> bool:
    code = frame.f_code
    return any(frame.f_locals.get(it) is message for it in code.co_varnames[: code.co_argcount])
