"""Requests whose answers return in the same call, over one reply queue for each client."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from ringway.aio.calling import Call
from ringway.aio.carrier import Carrier
from ringway.core import arguments, requests
from ringway.core.answers import CORRELATION, REPLY_TO
from ringway.core.arguments import Text
from ringway.core.deadline import Deadline, Timeout
from ringway.core.options import Options
from ringway.core.parts import PARTS, Parts
from ringway.core.question import Question
from ringway.core.records import Blob, NewMessage
from ringway.errors import ClientClosed, Draining
from ringway.mailbox import RETRY_SECONDS, Mailbox

if TYPE_CHECKING:
    from ringway.aio.queue import Queue

Headers = dict[str, Text]


class Requester:
    """Makes the jobs of calls, and passes them to the engine's mailbox."""

    def __init__(self, carrier: Carrier) -> None:
        self._carrier = carrier
        self._asked = count(1)

    async def request(self, queue: Queue, payload: Text, timeout: Timeout) -> bytes:
        """Puts a request and returns its answer."""
        mailbox, question = await self._prepare(queue, (payload, None), {}, Parts(False), timeout)
        self._carrier.tell(mailbox.ask, question)
        try:
            return await Call(self._carrier, question.parts).result()
        finally:
            if not question.done():
                with suppress(ClientClosed):
                    self._carrier.tell(mailbox.end, question, ClientClosed("it was cancelled"))

    async def call(
        self, queue: Queue, body: tuple[Text, Blob | None], headers: Headers, timeout: Timeout
    ) -> Call:
        """Puts a request whose progress is wanted too."""
        mailbox, question = await self._prepare(queue, body, headers, Parts(True), timeout)
        self._carrier.tell(mailbox.ask, question)
        return Call(self._carrier.pinned(), question.parts)

    async def _prepare(
        self,
        queue: Queue,
        body: tuple[Text, Blob | None],
        headers: Headers,
        parts: Parts,
        timeout: Timeout,
    ) -> tuple[Mailbox, Question]:
        """Makes a job that expires when the caller's deadline has passed."""
        deadline = self._carrier.engine.deadline(timeout)
        place, options = await self._find(queue, deadline)
        while not (mailbox := self._carrier.engine.mailbox).is_open:
            await self._carrier.wait(partial(mailbox.open, deadline), lambda _: None)
        key = str(next(self._asked))
        job = NewMessage(
            arguments.payload(body[0]),
            dedup_id=f"{mailbox.name[-32:]}/{key}",
            headers=headers | {REPLY_TO: mailbox.name, CORRELATION: key, PARTS: b"1"},
            blob=body[1],
        )
        return mailbox, Question(key.encode(), place, job, deadline, parts, options)

    async def _find(self, queue: Queue, deadline: Deadline) -> tuple[int, Options]:
        """The current id of the queue, and its options."""
        while True:
            try:
                return await queue.ask(_described, deadline)
            except Draining:
                if deadline.left() < RETRY_SECONDS:
                    raise
            await self._carrier.sleep(RETRY_SECONDS)


def _described(queue: int) -> requests.Request[tuple[int, Options]]:
    return requests.describe(queue).then(lambda found: (queue, found.options))
