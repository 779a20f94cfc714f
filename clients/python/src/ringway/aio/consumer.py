"""The loop of a worker, which takes messages, extends their leases and settles them."""

from __future__ import annotations

import logging
import sys
from contextlib import suppress
from opcode import opmap

from ringway.aio.intake import Intake
from ringway.aio.message import Message
from ringway.core import requests
from ringway.early import Usage, Watch
from ringway.errors import RingwayError

log = logging.getLogger("ringway")
_EXECUTORS = ("concurrent.futures.", "multiprocessing.")
"""Modules that ask for the next message before the work on the last one has ended."""
_LOOPS = opmap["GET_ITER"], opmap["GET_AITER"]
"""The instructions with which a ``for`` statement begins."""


class Consumer:
    """Made by :meth:`Source.consume`. As a context manager it returns unsettled messages at its
    end.

    Each ``for`` loop gets an iterator of its own, which acknowledges a message when the loop asks
    for the next one. A loop that ends early drops its iterator, which returns the message to the
    queue. Several threads or tasks may loop over one consumer.
    """

    def __init__(self, intake: Intake, is_loop: bool = False) -> None:
        self._intake = intake
        self._is_loop = is_loop
        self._shift = intake.shift
        self._watch = Watch(intake.source)
        self._current: Message | None = None

    def __aiter__(self) -> Consumer:
        caller = sys._getframe(1)
        if str(caller.f_globals.get("__name__")).startswith(_EXECUTORS):
            self._watch.warn()
        if self._is_loop and self._current and caller.f_code.co_code[caller.f_lasti] in _LOOPS:
            # Another `for` statement begins, so the last one was left within its body.
            current, self._current = self._current, None
            self._intake.give_back(current)
        self._shift = self._intake.shift
        return self if self._is_loop else Consumer(self._intake, is_loop=True)

    async def __anext__(self) -> Message:
        self._finish()
        self._current = await self._intake.next(self._shift if self._is_loop else None)
        if self._current is None:
            self._intake.give_back()
            raise StopAsyncIteration
        if self._is_loop:
            self._current.usage = Usage(self._watch)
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

    def _finish(self) -> None:
        """Acknowledges the last message of a loop. After ``next()`` the program has to do that."""
        current, self._current = self._current, None
        if current is None or not self._intake.hand_over(current) or current.settled:
            return
        if not current.usage:
            current.leave()
            log.warning(
                "%s comes again when its lease ends: it came from next(), and was not settled",
                current,
            )
        elif current.may_be_acknowledged:
            current.usage.note_passing(current)
            self._intake.settle(current, "ack", requests.ack)
        else:
            log.warning("%s is not acknowledged: the program has failed to settle it", current)
            self._intake.nack(current)
