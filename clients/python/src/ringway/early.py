"""Notices that a loop of ``consume()`` acknowledges messages before their work has ended."""

from __future__ import annotations

import logging
import sys
from traceback import walk_stack
from types import FrameType

log = logging.getLogger("ringway")
_warned: set[str] = set()


class Passing:
    """Counts the messages that one loop has acknowledged."""

    def __init__(self, source: object) -> None:
        self.source = source
        self.count = 0


def warn(source: object) -> None:
    """Logs the warning, once for each queue or consumer group."""
    if (name := repr(source)) not in _warned:
        _warned.add(name)
        log.warning(
            "the program uses messages of %s after consume() has acknowledged them, so those whose "
            "work fails now are lost. Do all the work in the body of the loop, or use "
            "work(handler, concurrency=N) for parallel work and take(N) for batches",
            name,
        )


def has_argument(frame: FrameType, message: object) -> bool:
    """Whether the function of a frame was called with this message."""
    code = frame.f_code
    return any(frame.f_locals.get(it) is message for it in code.co_varnames[: code.co_argcount])


def is_in_thread(thread: int, message: object) -> bool:
    """Whether a thread is within a function that was called with this message."""
    top = sys._current_frames().get(thread)
    return top is not None and any(has_argument(frame, message) for frame, _ in walk_stack(top))
