"""The checked arguments of ``work()``, and the limits of a pool. Times are seconds."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Protocol

from ringway.core import arguments
from ringway.core.arguments import Seconds
from ringway.core.job import Job
from ringway.errors import InvalidArgument

POOL_LEASE_SECONDS = 43_199.997
"""This lease time tells the server that a subscription is that of a pool whose jobs share a
process, and which shows that it is alive."""
CONTINUING_LEASE_SECONDS = 43_199
"""A delivery reports this lease if its jobs continue their sessions in this pool."""
FROZEN_SECONDS = 4
"""After so long without an answered sign of life, the server may have given a pool up."""
POOL_RENEW_SECONDS = 3600
DETACHED_LEASE_SECONDS, DETACHED_RENEW_SECONDS = 10, 2
"""The lease of a job whose subscription has ended, and how often it is renewed."""
TURN_SECONDS = 0.5
"""How long a job waits for a place or for its key before it returns to the queue."""
PAUSE_SECONDS = 0.5
"""The pause before a failed request is repeated."""
REQUEST_SECONDS = 5
"""The timeout of a request that a drain has to wait for, and of the last outcomes of a drain."""
CANCEL_GRACE_SECONDS = 5
"""How long a handler may clean up after the drain time, before its job fails without it."""
TIMEOUT_GRACE_SECONDS, ABANDONED_MAX = 1, 256
"""So long after their time limits, so many handlers leave their places to other jobs."""
STOP_SECONDS = 0.1
"""How often an idle pool looks at its ``stop`` event."""
HANDLERS_SECONDS = 10
"""How often a busy pool names the failure handlers of its tasks."""
REPORT_SECONDS = 1
SLICE_JOBS = 32
"""The jobs that begin in one iteration of the loop. Jobs that all begin together also end together,
and then each waits for the outcomes of all others before its place gets the next job."""
HELD_MAX, HELD_BYTES_MAX = 1024, 64 << 20
"""Outcomes that the server refuses for now, and that leave their credit to other jobs."""
KEPT_MAX, KEPT_BYTES_MAX, KEPT_SECONDS = 8192, 64 << 20, 3600
"""Outcomes whose lease has ended, and that wait for the next delivery of their job."""
PROGRESS_BYTES_MAX = 64 << 20
"""Progress without a reply. Further progress is dropped, since a handler does not wait for it."""
CONCURRENCY_MAX = 65_536 - HELD_MAX
JOB_BYTES, CREDIT_BYTES_MAX = 70_000, 4 << 20
"""The credit for one job of the largest size, and for all: half of what a connection may have."""

Handler = Callable[[Job], Any]


class Stop(Protocol):
    """An event of ``threading`` or ``asyncio``."""

    def is_set(self) -> bool:
        """Whether the pool is to drain."""


class Settings:
    """See :meth:`ringway.Queue.work`. ``attempts`` and ``timeout`` are 0 for no limit."""

    def __init__(
        self,
        concurrency: int,
        attempts: int | None,
        timeout: Seconds | str | None,
        drain: Seconds | str,
        stop: Stop | None,
        idle: Seconds | str | None,
        move_sessions: bool = False,
    ) -> None:
        if stop is not None and not hasattr(stop, "is_set"):
            raise InvalidArgument(f"stop is {stop!r}: pass an Event of threading or asyncio")
        self.concurrency = arguments.whole(concurrency, "concurrency", CONCURRENCY_MAX, 1)
        self.attempts = 0 if attempts is None else arguments.whole(attempts, "attempts", least=1)
        self.timeout = arguments.seconds(timeout, "timeout")
        self.drain = arguments.forever(drain, "drain")
        self.stop = stop
        self.move_sessions = arguments.switch(move_sessions, "move_sessions")
        self.idle = inf if idle is None else arguments.forever(idle, "idle")
