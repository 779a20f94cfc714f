"""The jobs that the program holds, so that it cannot put one of them again.

Such a put is a duplicate, and is lost when the job ends. The server refuses it only on the
connection that holds the job, and not in a publish or a transfer. A worker process imports this
module, so it imports little.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple

from ringway.core.job import Job


class Held(NamedTuple):
    """A job that has an id of its own."""

    queue: int | str
    """The id of its queue. A worker process knows only the name."""
    id: str
    sequence: int


Holder = Callable[[], Held | None]
"""Returns the job, unless that is settled or has no id."""
in_context: ContextVar[Holder | None] = ContextVar("held", default=None)
"""The job of a handler of ``work()``, or the message of a loop of ``consume()``."""
in_process: list[Holder] = []
"""The job of a worker process. It also counts for the threads that the job starts."""


def of_job(job: Job, queue: int | str) -> Held | None:
    """The job of a pool."""
    return Held(queue, own, job.sequence) if (own := job.id) else None


def by_caller() -> list[Held]:
    """The jobs on which this thread or task works, with whichever client."""
    return [held for holder in (in_context.get(), *in_process) if holder and (held := holder())]
