"""The part that all loops over one consumer share: its takes and unsettled messages."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from ringway.aio.absence import Absence
from ringway.aio.carrier import Carrier
from ringway.aio.message import Message, not_begun, settle, tell
from ringway.core import requests, settling
from ringway.core.control import Limited
from ringway.core.deadline import ANSWER_SECONDS
from ringway.core.lease import Lease
from ringway.core.replies import Settled
from ringway.core.requests import Request
from ringway.core.ticket import Callback, Waiter
from ringway.errors import (
    DeadlineExceeded,
    Draining,
    NoSuchLease,
    Refused,
    RingwayError,
    Unreachable,
)
from ringway.network.engine import LIMITS_SECONDS, Engine

if TYPE_CHECKING:
    from ringway.aio.source import Source

TAKE_SECONDS = 20.0
"""The longest wait of one take."""
POLL_SECONDS = 0.1
"""The pause between takes from a queue that does not allow takes to wait."""
EARLY_SECONDS = 0.02
"""How long a message that has come with an acknowledgement waits for its loop."""
EARLY_PAUSE, EARLY_PAUSE_MAX = 8, 4096
"""The messages before a loop first fetches early, and the limit of their doubling. So a short loop
or a queue without a backlog sends hardly any take in vain."""
Takes = list[Request[list[Message]]]
"""The requests of one loop while it waits for its next message."""


class Shift:
    """The loops that the same ``stop()`` or ``close()`` ends, and their takes."""

    def __init__(self) -> None:
        self.is_over = False
        self.asked: dict[int, Takes] = {}

    def needless(self, earlier: list[Takes], ahead: deque[Message]) -> list[Takes]:
        """Those of the earlier takes that still wait, although the client has messages."""
        return [it for it in earlier if id(it) in self.asked] if ahead else []


class Intake:
    """``in_hand`` has the messages in work. The caller that removes one has to settle it."""

    def __init__(
        self, source: Source, carrier: Carrier, prefetch: int, lease: float, idle: float
    ) -> None:
        self.in_hand: set[Message] = set()
        self.source = source
        self.shift = Shift()
        self._carrier = carrier
        self._prefetch = prefetch
        self._limits = Limited()
        self._lease = lease
        self._idle = idle
        self._ahead: deque[Message] = deque()
        self._ack_errors: deque[Exception] = deque()
        self._may_fetch_early = False
        self._early_pause = self._until_early = EARLY_PAUSE

    def __del__(self) -> None:
        if self._ahead:
            with suppress(RingwayError, RuntimeError):  # the client, or its loop, may be closed
                self.give_back()

    async def next(self, shift: Shift | None = None) -> Message | None:
        """The next message; None if there was none within the consumer's ``idle`` time."""
        self._carrier.check()
        shift = shift or self.shift
        while not shift.is_over:
            self._check_acks()
            with suppress(IndexError):  # other threads take from here, too
                message = self._ahead.popleft()
                if message.claim():
                    self.in_hand.add(message)
                    return message
                self._pause_early_takes()
                continue
            if not await self._fetch(shift):
                break
        self._check_acks()
        return None

    def _check_acks(self) -> None:
        if self._ack_errors:
            with suppress(IndexError):  # another thread may raise it
                raise self._ack_errors.popleft()

    def ack_ahead(self, message: Message) -> bool:
        """Acknowledges a message of a loop with prefetch without waiting, and says so. One whose
        lease might end before the request arrives has to wait."""
        is_safe = message.lease.is_fresh and not message.lost and not message.was_tried
        if self._prefetch == 1 or not is_safe or self.shift.is_over or not self.hand_over(message):
            return False
        message.ack_later(self._ack_errors)
        return True

    async def ack_and_fetch(self, message: Message) -> None:
        """May acknowledge a message, and fetch the next one in the same round trip. If the message
        is not settled afterwards, :meth:`Message.ack` does that or says why it cannot."""
        self._until_early -= 1
        if self._until_early >= 0 or not self._may_fetch_early:
            return
        if self._ahead or self.shift.is_over or message not in self.in_hand:
            return
        ack, take = settle([message], "ack", requests.ack), self._take([], 0, message.lease.queue)
        begin = partial(_start_both, self._carrier.engine, ack, take)
        if messages := await self._carrier.wait(begin, lambda _: None):
            self._ahead.extend(messages)
        else:
            self._pause_early_takes()

    def _pause_early_takes(self) -> None:
        if self._until_early < -EARLY_PAUSE:  # they have paid for a while
            self._early_pause = EARLY_PAUSE
        self._early_pause = self._until_early = min(2 * self._early_pause, EARLY_PAUSE_MAX)

    def stop(self) -> None:
        """Ends the loops, also later ones, and the takes that wait."""
        self.shift.is_over = True
        if self.shift.asked:
            self._carrier.tell_soon(self._carrier.engine.release, self.shift.asked)

    def close(self) -> None:
        """Ends the loops that have begun, and returns all messages."""
        if not self.shift.is_over:
            self.stop()
            self.shift = Shift()
        self.give_back(*self.in_hand)

    def hand_over(self, message: Message) -> bool:
        """Removes a message from ``in_hand``. Returns False if it was not there."""
        try:
            self.in_hand.remove(message)
        except KeyError:
            return False
        return True

    def give_back(self, *messages: Message) -> None:
        """Returns these messages to the queue, and all that were fetched in advance. The delivery
        of the latter does not count."""
        leases = set()
        with suppress(IndexError):
            while True:
                leases.add(self._ahead.popleft().lease)
        for request in settling.unread(lease for lease in leases if not lease.lost):
            tell(self._carrier, request)
        begun = [message for message in messages if self.hand_over(message)]
        for message in sorted(begun, key=lambda message: message.sequence, reverse=True):
            if not message.settled:
                message.give_back()

    async def _fetch(self, shift: Shift) -> bool:
        """Waits for messages, and returns whether some arrived. Raises if there is no server."""
        end, absence = monotonic() + self._idle, Absence(self._carrier)
        while True:
            try:
                return await self._fetch_until(shift, end)
            except Draining as error:
                await absence.pause(error, end)

    async def _fetch_until(self, shift: Shift, end: float) -> bool:
        wait_max = await self._wait_max(shift, end)
        asked: Takes = []
        shift.asked[id(asked)] = asked
        try:
            while not shift.is_over:
                if self._ahead:  # Another loop has fetched more than it needs.
                    return True
                left = max(end - monotonic(), 0)
                take = partial(self._take, asked, min(left, wait_max, TAKE_SECONDS))
                try:
                    messages = await self.source.ask(take, left + ANSWER_SECONDS)
                except NoSuchLease:
                    continue  # The queue was spread further during the wait.
                except DeadlineExceeded:
                    if left > 0:
                        continue  # The server may be slow or have been restarted: ask again.
                    raise
                self._ahead.extend(self._one_of_each_key(messages))
                if len(messages) > 1 and len(shift.asked) > 1:
                    others = [it for it in list(shift.asked.values()) if it is not asked]
                    needless = partial(shift.needless, others, self._ahead)
                    self._carrier.tell(self._carrier.engine.release_late, needless)
                if messages or left == 0:
                    return bool(messages)
                if wait_max == 0:
                    await self._carrier.sleep(min(left, POLL_SECONDS))
        finally:
            del shift.asked[id(asked)]
        return False

    def _one_of_each_key(self, messages: list[Message]) -> list[Message]:
        """Returns the later messages of a key batch to the queue. They would otherwise run after
        the first one has failed, or beside it in another thread."""
        if len(messages) < 2 or self.source.name.endswith(".unkeyed"):
            return messages
        kept, keys = [], set()
        for message in messages:
            key = message.key or message.headers.get("ringway-session")
            if not key or key not in keys:
                kept.append(message)
                keys.add(key)
            elif message.claim():
                tell(self._carrier, settle([message], "nack", not_begun))
        return kept

    async def _wait_max(self, shift: Shift, end: float) -> float:
        """The longest wait of a take. The first call also finds out whether there are limits.
        Asks with a short timeout, so that :meth:`stop` is noticed."""
        while not shift.is_over:
            try:
                if self._prefetch > 1 and self._limits.asked == -inf:
                    queue = await self.source.confirm(ANSWER_SECONDS)
                    ask = partial(self._carrier.engine.ask_limits, queue, self._limits, None)
                    await self._carrier.wait(ask, lambda _: None)
                options = (await self.source.describe_once(ANSWER_SECONDS)).options
                # A process that is killed uses a delivery of each message that it has fetched.
                self._may_fetch_early = self._prefetch == 1 and options.deliveries_max != 1
                return options.wait_max
            except (DeadlineExceeded, Unreachable):
                if monotonic() >= end:
                    raise
        return 0

    def _take(self, asked: Takes, wait: float, queue: int) -> Request[list[Message]]:
        """A take whose lease is extended from its arrival on."""
        if self._prefetch > 1 and monotonic() - self._limits.asked >= LIMITS_SECONDS:
            self._carrier.tell(self._carrier.engine.follow_limits, queue, self._limits)
        # Limits count deliveries, so a message must begin when it arrives.
        count = 1 if self._limits.is_limited else self._prefetch
        request = self.source.taking(queue, count, wait, self._lease)
        # This must not refer to the intake, which has to be deleted as soon as its loop ends.
        asked.append(request.then(partial(_keep, self._carrier.engine), request.unclaimed))
        return asked[-1]


def _keep(engine: Engine, messages: list[Message]) -> list[Message]:
    for message in messages:
        message.is_ahead = True
    if messages:
        engine.fetched.add(messages[0].lease)
        engine.keep(messages[0].lease)
    return messages


def _start_both(
    engine: Engine, ack: Request[Settled], take: Request[list[Message]], waiter: Waiter
) -> None:
    """Answers with the messages of the take when both requests have ended. The next take reports
    a lasting error of this one."""
    unanswered, fetched = [ack, take], list[Message]()

    def ended(reply: object) -> None:
        unanswered.pop()
        if isinstance(reply, list) and reply:
            fetched.extend(reply)
            engine.loop.call_later(EARLY_SECONDS, _return_unread, engine, reply[0].lease)
        if not unanswered and not waiter.done():
            waiter.set_result(fetched)

    def not_acknowledged(error: Exception) -> None:
        if not isinstance(error, Refused) and not waiter.done():
            waiter.set_exception(error)  # another attempt would wait for as long again
        ended(error)

    engine.start(ack, None, Callback(ended, not_acknowledged))
    engine.start(take, ANSWER_SECONDS, Callback(ended, ended))


def _return_unread(engine: Engine, lease: Lease) -> None:
    for request in settling.unread([lease]):
        engine.start(request, inf, Callback())
