"""Requests whose answers return in the same call, over one reply queue for each client."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

from ringway.aio.calling import Call
from ringway.aio.carrier import Carrier
from ringway.core import arguments, requests
from ringway.core.answers import CORRELATION, REPLY_TO
from ringway.core.deadline import Deadline, Timeout
from ringway.core.job import ID
from ringway.core.parts import PARTS, Parts
from ringway.core.question import Question
from ringway.core.records import NewMessage
from ringway.core.replies import Description
from ringway.errors import Draining
from ringway.network.mailbox import RETRY_SECONDS

if TYPE_CHECKING:
    from ringway.aio.queue import Queue

KNOWN_SECONDS = 0.5
"""How long further calls use the description of a queue, instead of asking for it first."""
_CALL = "call-"
"""The beginning of the ids that calls get."""


class _Known(NamedTuple):
    queue: int
    description: Description
    losses: int
    until: float


class Requester:
    """Makes the jobs of calls, and passes them to the engine's mailbox."""

    def __init__(self, carrier: Carrier) -> None:
        self._carrier = carrier
        self._asked = count(1)
        self._known: dict[int | None, _Known] = {}

    async def call(
        self, queue: Queue, job: NewMessage, timeout: Timeout, has_progress: bool = True
    ) -> Call:
        """Puts a job that expires when the caller's deadline has passed."""
        deadline = self._carrier.engine.deadline(timeout)
        place, description, *_ = await self._find(queue, deadline)
        while not (mailbox := self._carrier.engine.mailbox).is_open:
            await self._carrier.wait(partial(mailbox.open, deadline), lambda _: None)
        key = str(next(self._asked))
        unique = f"{mailbox.name[-32:]}-{key}"
        headers: dict[str, arguments.Text] = dict(arguments.pairs(job.headers, "headers"))
        # A worker may pass on all headers of its own job.
        given = arguments.label(headers.pop(ID), "id") if ID in headers else ""
        id = job.id if job.id is not None or given.startswith((_CALL, "@")) else given or None
        job = replace(
            job,
            payload=arguments.payload(job.payload),
            id=_CALL + unique if id is None and description.parts == 1 else id,
            dedup_id=unique,
            headers=headers | {REPLY_TO: mailbox.name, CORRELATION: key, PARTS: b"1"},
        )
        parts, options = Parts(has_progress), description.options
        question = Question(mailbox.name, key.encode(), place, job, deadline, parts, options)
        self._carrier.tell(mailbox.ask, question)
        return Call(self._carrier.pinned(), mailbox, question)

    async def _find(self, queue: Queue, deadline: Deadline) -> _Known:
        """The current id of the queue, and its description."""
        known, losses = self._known.get(queue.known_id()), self._carrier.engine.losses
        if known and known.losses == losses and monotonic() < known.until:
            return known
        while True:
            try:
                place, description = await queue.ask(_described, deadline)
                break
            except Draining:
                if deadline.left() < RETRY_SECONDS:
                    raise
            await self._carrier.sleep(RETRY_SECONDS)
        known = _Known(place, description, losses, (now := monotonic()) + KNOWN_SECONDS)
        recent = self._known.copy().items()
        self._known = {id: it for id, it in recent if now < it.until} | {place: known}
        return known


def _described(queue: int) -> requests.Request[tuple[int, Description]]:
    return requests.describe(queue).then(lambda found: (queue, found))
