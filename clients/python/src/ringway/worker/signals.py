"""Lets a job finish when a service manager sends a signal to every process of the pool.

The pool decides when a worker ends. The signals are caught, because ignored or blocked signals
would be inherited by the programs that a job starts. Forked children get the program's own
handlers back, so that ``terminate()`` ends them.

The pool sends SIGUSR1 when the running job is cancelled, and gives that worker no further job.
"""

from __future__ import annotations

import os
from _thread import get_ident
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import signal
else:  # the same without enums, which would slow down each job and each fork
    import _signal as signal

ENDING = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
DEFAULTS = (signal.SIG_DFL, signal.default_int_handler)

postponed: list[BaseException] = []
"""The exits that handlers of the program have asked for. The worker ends between two jobs."""
received: set[int] = set()
"""The signals that have arrived during the current job."""
cancel: Callable[[], None] | None = None
"""Stops the function of the current job, while that runs."""
_masks: dict[int, Any] = {}
"""The signal masks of the threads that are forking."""


class Shield:
    """Calls the program's handler, if it has one, but does not let it end the process."""

    def __init__(self, handler: Any) -> None:
        self.handler = handler
        self.calls = handler not in DEFAULTS

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Handles the signal."""
        received.add(number)
        if self.calls:
            try:
                self.handler(number, frame)
            except (SystemExit, KeyboardInterrupt) as end:
                postponed.append(end)


def protect() -> None:
    """Shields this process from the signals, and keeps the handlers of the program."""
    for number in ENDING:
        handler = signal.getsignal(number)
        # None is a handler that native code has installed.
        if handler not in (None, signal.SIG_IGN) and not isinstance(handler, Shield):
            shield = Shield(handler)
            signal.signal(number, shield)
            # Native code of a job may not expect interrupted system calls.
            signal.siginterrupt(number, shield.calls)


def expect_cancellation() -> None:
    """Handles SIGUSR1. This precedes the import, so that the program can use the signal itself."""
    signal.signal(signal.SIGUSR1, lambda *_: cancel and cancel())


def renew() -> None:
    """Protects again if a job has left a default handler behind, as asyncio does."""
    for number in ENDING:
        if type(handler := signal.getsignal(number)) is not Shield and handler in DEFAULTS:
            protect()


def has_interrupted(error: BaseException) -> bool:
    """Whether SIGTERM or SIGINT has reached this worker, or ended the program of this error."""
    numbers = (signal.SIGTERM, signal.SIGINT)
    status = vars(error).get("returncode")
    # Shells exit with 128 plus the signal.
    is_killed = isinstance(status, int) and (-status in numbers or status - 128 in numbers)
    return is_killed or not received.isdisjoint(numbers)


def hold() -> None:
    """Blocks the signals until ``release``."""
    signal.pthread_sigmask(signal.SIG_BLOCK, ENDING)


def release() -> None:
    """Lets the signals arrive again."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING)


def mute() -> None:
    """Keeps the program's handlers from running in the template, which does none of its work."""
    for number in ENDING:
        if isinstance(shield := signal.getsignal(number), Shield):
            shield.calls = False


def _before_fork() -> None:
    # A signal that arrives before the child has its own handlers would be lost.
    _masks[get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _masks.pop(get_ident()))


def _in_child() -> None:
    for number in ENDING:
        if isinstance(shield := signal.getsignal(number), Shield):
            signal.signal(number, shield.handler)
    _after_fork()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
