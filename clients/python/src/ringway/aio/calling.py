"""A call of a job: the answer of a worker, in parts."""

from __future__ import annotations

from collections.abc import AsyncIterator

from ringway.aio.carrier import Carrier
from ringway.core.parts import Part, Parts
from ringway.core.sources import Reading
from ringway.errors import ClientClosed, RingwayError


class Call:
    """Made by :meth:`Queue.call`. Iterate over it for the progress and the result, or ask for the
    :meth:`result`."""

    def __init__(self, carrier: Carrier, parts: Parts) -> None:
        self._carrier = carrier
        self._parts = parts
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

    async def __aiter__(self) -> AsyncIterator[Part]:
        while self._result is None:
            try:
                part = await self._next()
            except RingwayError:
                self.reading.note_failure()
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
