"""The destination of the jobs of :class:`ringway.Tasks`: their queue, prepared at its first use."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from ringway.blocking import Queue, connect
from ringway.blocking.handle import Home
from ringway.core.deadline import Timeout
from ringway.errors import Forbidden, NoSuchQueue

if TYPE_CHECKING:
    from ringway.tasks import Tasks

log = logging.getLogger("ringway")


class Outlet(Home, Protocol):
    """A queue of the server, or its substitute in :mod:`ringway.testing`."""

    def queue(self) -> Queue:
        """The queue, ready for jobs."""

    def put(self, payload: str, id: str, attributes: dict[str, Any]) -> bool:
        """Puts a job, and returns whether it was a duplicate."""


class ServerOutlet:
    """The client of one process. Threads can share it, since preparing twice does no harm."""

    def __init__(self, app: Tasks, track_ms: int, connection: dict[str, Any]) -> None:
        self.name = app.name
        self.client = connect(**connection)
        self._track_ms = track_ms
        self._queue = Queue(self.client, app.name, True, None)
        self._prepared = 0
        """The id of the queue when it was prepared. It changes if a restart loses the queue."""
        self._losses = -1

    def queue(self) -> Queue:
        """The queue, ready for jobs."""
        losses = self.client.carrier.engine.losses
        if losses != self._losses:
            number = self._queue.confirm()
            if number != self._prepared:
                self._prepare()
            self._prepared, self._losses = number, losses
        return self._queue

    def put(self, payload: str, id: str, attributes: dict[str, Any]) -> bool:
        """Puts a job, and returns whether it was a duplicate."""
        try:
            return self.queue().put(payload, id=id, **attributes).duplicate
        except NoSuchQueue:
            self._forget_queue()
            return self.queue().put(payload, id=id, **attributes).duplicate

    def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request about a job."""
        return self._ask(lambda queue: queue.control(name, value, timeout))

    def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        """Sends one request of a wait."""
        return self._ask(lambda queue: queue.wait_for_job(wait, timeout))

    def sleep(self, seconds: float) -> None:
        """Waits between two requests."""
        time.sleep(seconds)

    def _ask(self, send: Callable[[Queue], Any]) -> Any:
        try:
            return send(self._queue)
        except NoSuchQueue:
            self._forget_queue()
            return send(self._queue)

    def _forget_queue(self) -> None:
        """Lets the next request declare the queue, as in a new process. It was deleted."""
        self._queue, self._losses = Queue(self.client, self.name, True, None), -1

    def _prepare(self) -> None:
        if self._track_ms and not self._queue.controls().track:
            try:
                self._queue.control("configure", {"track_ms": self._track_ms})
            except Forbidden:
                log.warning(
                    "%s keeps no results until an operator runs: ringway queue alter %s --track 1d",
                    self.name,
                    self.name,
                )
