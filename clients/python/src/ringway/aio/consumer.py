"""The loop of a worker, which takes messages and extends their leases."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from weakref import ref

from ringway.aio.intake import Intake
from ringway.aio.message import Message
from ringway.core import held
from ringway.errors import RingwayError, Unsettled

log = logging.getLogger("ringway")
_UNSETTLED = (
    "the loop of consume() asked for the next message before this one was settled: add the line "
    "`async with message:` around the work in its body, or call ack(). Use work() for parallel "
    "jobs, and take() for batches"
)


class Consumer:
    """Made by :meth:`Source.consume`. As a context manager it returns unsettled messages at its
    end.

    Each ``for`` loop gets an iterator of its own, so several threads or tasks may loop over one
    consumer. A loop that ends early drops its iterator, which returns the message to the queue.
    """

    def __init__(self, intake: Intake, is_loop: bool = False) -> None:
        self._intake = intake
        self._is_loop = is_loop
        self._shift = intake.shift
        self._current: Message | None = None

    def __aiter__(self) -> Consumer:
        self._shift = self._intake.shift
        return self if self._is_loop else Consumer(self._intake, is_loop=True)

    async def __anext__(self) -> Message:
        last, self._current = self._current, None
        if last is not None and self._intake.hand_over(last) and not last.settled:
            await self._leave(last)
        self._current = await self._intake.next(self._shift if self._is_loop else None)
        if self._current is None:
            self._intake.give_back()
            raise StopAsyncIteration
        if self._is_loop:
            self._current.intake = ref(self._intake)
        held.in_context.set(partial(_held, ref(self._current)))
        return self._current

    async def __aenter__(self) -> Consumer:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if self._current and self._is_loop:
            with suppress(RingwayError, RuntimeError):  # the client, or its loop, may be closed
                self._intake.give_back(self._current)

    def stop(self) -> None:
        """Ends the loops before their next message. Any thread or signal handler may call this."""
        self._intake.stop()

    def close(self) -> None:
        """Ends the loops that have begun, and returns their unsettled messages and all that were
        fetched in advance. :meth:`stop` lets a loop finish its message."""
        self._intake.close()

    async def _leave(self, message: Message) -> None:
        """Passes a message that is not settled. One from ``next()`` stays with the program."""
        if not self._is_loop:
            message.leave()
        elif message.was_tried or message.lost:
            log.warning("%s comes again: the program has failed to settle it", message)
            message.give_back()
        else:
            self._intake.give_back()
            # Each restart of the program would otherwise repeat the work on this message.
            try:
                await message.fail(_UNSETTLED, retry=False)
            except RingwayError as error:
                message.leave()
                raise Unsettled(_UNSETTLED) from error
            raise Unsettled(f"{_UNSETTLED}. Message {message.sequence} is among the dead letters")


def _held(reference: ref[Message]) -> str | None:
    """The context must not keep a message, since its lease is extended until it is dropped."""
    message = reference()
    return message.held() if message else None
