"""Refuses a put or a publish that repeats a job which the program holds.

:mod:`ringway.core.held` says why. Only a message with the id of such a job costs a request.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from ringway.aio.carrier import Carrier
from ringway.core import held, requests
from ringway.core.control import read_job
from ringway.core.deadline import Deadline
from ringway.core.held import Held
from ringway.core.records import job_ids
from ringway.core.routing import matches
from ringway.errors import (
    Conflict,
    Fate,
    Forbidden,
    NoSuchJob,
    NoSuchQueue,
    RingwayError,
    Unsupported,
)

if TYPE_CHECKING:
    from ringway.aio.client import Client
    from ringway.aio.queue import Queue


async def check_put(
    carrier: Carrier, queue: Queue, records: list[bytes], deadline: Deadline, *more: Held | None
) -> None:
    """Raises if a record has the id of a job that the program holds in this queue."""
    messages, jobs = carrier.engine.held, [*held.by_caller(), *filter(None, more)]
    if not (messages or jobs) or not (ids := job_ids(records)):
        return
    number = (await queue.find(deadline)).id
    jobs += (job for id in ids if (it := messages.get((number, id))) and (job := it.held()))
    for job in set(jobs):
        if job.id in ids and job.queue in (number, queue.name):
            await _refuse_if_unfinished(carrier, number, job, deadline)


async def check_publish(
    client: Client, name: str, records: list[bytes], deadline: Deadline
) -> None:
    """Raises if a record has the id of a job that the program holds in a bound queue."""
    carrier = client.carrier
    messages, jobs = carrier.engine.held, held.by_caller()
    if not (messages or jobs) or not (ids := job_ids(records)):
        return
    leased = (ref() for ref in messages.valuerefs())
    jobs += (job for it in leased if it and it.own_id in ids and (job := it.held()))
    if not (own := {job for job in jobs if job.id in ids}):
        return
    with _before_sending():
        try:
            bindings = await client.bindings(timeout=deadline)
        except Forbidden:
            bindings = client.bound.bindings()
    bound = {binding.queue for binding in bindings if matches(binding.pattern, name)}
    for job in own if bound else ():
        if (number := await _queue_of(carrier, job, deadline)) in bound:
            await _refuse_if_unfinished(carrier, number, job, deadline)


async def _queue_of(carrier: Carrier, job: Held, deadline: Deadline) -> int:
    """The id of the job's queue, or 0 if this client cannot see it."""
    if isinstance(job.queue, int):
        return job.queue
    request = requests.open_queue(job.queue, carrier.engine.partition_of(job.queue))
    with _before_sending(), suppress(NoSuchQueue, Forbidden):
        return await carrier.call(request, deadline)
    return 0


async def _refuse_if_unfinished(
    carrier: Carrier, queue: int, job: Held, deadline: Deadline
) -> None:
    """The id is free if another group has finished the job, or if this is another server."""
    with _before_sending():
        try:
            found = read_job(await carrier.call(requests.control(queue, "show", job.id), deadline))
            if found.finished or found.sequence != job.sequence:
                return
        except (NoSuchJob, NoSuchQueue, Unsupported):
            return
        except Forbidden:
            pass
    raise Conflict(
        f"this worker holds the job {job.id!r}, so the put would be lost when the job ends: choose"
        " another id, postpone the job, or pass keep_earlier=True to drop the put",
        Fate.NOT_SENT,
    )


@contextmanager
def _before_sending() -> Iterator[None]:
    """Gives the error of a question the fate of the put."""
    try:
        yield
    except RingwayError as error:
        error.fate = Fate.NOT_SENT
        raise
