"""Warns when the event loop of a pool is blocked, which only another thread can notice."""

from __future__ import annotations

import threading
from contextlib import suppress

from ringway.pool.channel import Channel

LOOK_SECONDS = 2.0
SILENT_LOOKS = 3
"""Looks are counted instead of time, so that a pause of the whole process causes no warning."""


class Watchdog:
    """Runs from :meth:`start` until :meth:`stop`."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._silent_looks = 0
        self._stopped = threading.Event()

    def start(self) -> None:
        """The pool also works if the process cannot have another thread."""
        with suppress(RuntimeError):
            threading.Thread(target=self._watch, name="ringway-watchdog", daemon=True).start()

    def feed(self) -> None:
        """Notes that the loop responds."""
        self._silent_looks = 0

    def stop(self) -> None:
        """Ends the thread."""
        self._stopped.set()

    def _watch(self) -> None:
        while not self._stopped.wait(LOOK_SECONDS):
            self._silent_looks += 1
            if self._silent_looks == SILENT_LOOKS:
                remedy = "move blocking calls out of async functions, or the pool loses its jobs"
                self._channel.complain("has a blocked event loop", remedy)
