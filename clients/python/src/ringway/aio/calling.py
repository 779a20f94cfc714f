"""A call of a job: the answer of a worker, in parts."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from ringway.aio.carrier import Carrier
from ringway.core import requests
from ringway.core.parts import Part
from ringway.core.question import Question
from ringway.core.sources import Reading
from ringway.core.ticket import Waiter
from ringway.errors import ClientClosed, JobCancelled, NoSuchJob, NoSuchQueue, RingwayError
from ringway.network.mailbox import Mailbox


class Call:
    """Made by :meth:`Queue.call`. Iterate over it for the progress and the result, or ask for the
    :meth:`result`.

    If such a wait is cancelled or interrupted, a job that has not begun never does.
    """

    def __init__(self, carrier: Carrier, mailbox: Mailbox, question: Question) -> None:
        self.id = question.id
        """The id of its job. A spread queue has no ids."""
        self._carrier, self._mailbox, self._question = carrier, mailbox, question
        self._parts = question.parts
        self._result: bytes | None = None
        self.reading = Reading(None)
        """The source of its payload. The refusal of a job may arrive only with its result."""

    async def result(self) -> bytes:
        """Waits for the result. Further calls return the same result, or raise the same error.

        :class:`ringway.JobFailed` with the last error if the job has become a dead letter.
        """
        async for _ in self:
            pass
        assert self._result is not None
        return self._result

    async def cancel(self) -> None:
        """Removes its job, or tells the job to stop if it is running. Unless the call has ended
        already, its waits raise :class:`ringway.JobCancelled`."""
        if self._question.done():
            return
        self._tell(self._mailbox.end, self._question, JobCancelled("the call was cancelled"))
        if self.id is not None:
            with suppress(NoSuchJob, NoSuchQueue):
                await self._carrier.call(requests.control(self._question.queue, "cancel", self.id))

    def leave(self) -> None:
        """Keeps its job from beginning. Any thread may call this."""
        self._tell(self._mailbox.leave, self._question)

    def pass_next(self, waiter: Waiter) -> None:
        """Answers with the next part in the thread of the client, for a caller in another one."""
        self._carrier.tell(self._parts.next, waiter)

    async def __aiter__(self) -> AsyncIterator[Part]:
        while self._result is None:
            try:
                part = await self._next()
            except RingwayError:
                self.reading.note_failure()
                raise
            except BaseException:  # Ctrl-C, or a cancelled task
                self.leave()
                raise
            if part.is_result:
                self._result = part.payload
            yield part

    async def _next(self) -> Part:
        try:
            part: Part = await self._carrier.wait(self._parts.next, self._parts.put_back)
        except ClientClosed:
            # The call may have ended before the client was closed.
            if isinstance(self._parts.end, Part):
                return self._parts.end
            if self._parts.end is None:
                raise
            raise self._parts.end from None
        return part

    def _tell(self, do: Callable[..., object], *arguments: object) -> None:
        """The end of the client, or of its event loop, has ended the call as well."""
        with suppress(ClientClosed, RuntimeError):
            self._carrier.tell(do, *arguments)
