"""Subscriptions: messages that the server pushes as they become ready."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from ringway.aio.absence import Absence
from ringway.aio.carrier import Carrier
from ringway.aio.message import Message
from ringway.core import arguments, requests
from ringway.core.arguments import Seconds
from ringway.core.control import Limited
from ringway.core.deadline import ANSWER_SECONDS, Timeout
from ringway.core.lease import Lease
from ringway.core.routing import any_part
from ringway.core.subscription import Subscription
from ringway.core.ticket import Waiter
from ringway.errors import ClientClosed, Draining, NoSuchLease, NoSuchQueue, RingwayError

if TYPE_CHECKING:
    from ringway.aio.source import Source


class Pushed:
    """Made by :meth:`Source.subscribe`. Iterate over it, settle each message, and close it.

    Threads or tasks can share it. It continues on a new connection; earlier messages are then
    ``lost`` and delivered again.
    """

    def __init__(
        self, source: Source, carrier: Carrier, terms: tuple[int, int, int, Seconds, int]
    ) -> None:
        self._source = source
        self._carrier = carrier
        self._terms = terms
        self._limits = Limited()
        self._queue = 0
        self._losses = 0
        self._subscription: Subscription | None = None
        self._ahead: deque[Message] = deque()

    async def begin(self, timeout: Timeout = None) -> None:
        """Subscribes, and waits for the server's reply."""
        try:
            await self._begin(None, timeout)
        except Exception:
            raise
        except BaseException:  # Ctrl-C, or a cancelled task
            self.close()
            raise

    async def _begin(self, before: Subscription | None, timeout: Timeout) -> None:
        """Replaces the subscription ``before``, unless another caller has done so or closed it."""
        losses, losses_before = self._carrier.engine.losses, self._losses
        deadline = self._carrier.engine.deadline(timeout)
        queue, parts = await self._source.confirm_parts(deadline)
        request = requests.subscribe(queue, self._source.number, *self._terms)
        await self._carrier.wait(
            partial(self._carrier.engine.ask_limits, queue, self._limits, deadline), lambda _: None
        )
        allowance = None
        if self._limits.is_limited:
            messages, bytes_max = self._wanted(before)
            allowance = min(messages, 1), bytes_max
            terms = allowance + self._terms[2:]
            request = requests.subscribe(queue, self._source.number, *terms)
        self._carrier.engine.at_part(request, queue, any_part() % parts)
        hold = partial(self._carrier.engine.hold, queue)

        def begin(waiter: Waiter) -> None:
            # This runs in the event loop of the connections, one caller after another.
            if self._subscription is not before:
                waiter.set_result(None)
                return
            subscription = Subscription(request, waiter, hold)
            subscription.credit = before.credit if before else None
            subscription.allowance = allowance
            subscription.began = partial(self._carrier.engine.restate, queue)
            self._subscription, self._queue, self._losses = subscription, queue, losses
            self._carrier.engine.subscribe(subscription, deadline)

        try:
            await self._carrier.wait(begin, lambda _: None)
        except RingwayError:
            if before and self._subscription:  # the next call tries again
                self._subscription, self._losses = before, losses_before
            raise

    async def _begin_again(self, before: Subscription, end: float) -> None:
        absence = Absence(self._carrier)
        while self._subscription:
            left = None if end == inf else end - monotonic() + ANSWER_SECONDS
            try:
                return await self._begin(before, left)
            except Draining as error:
                await absence.pause(error, end)

    def __aiter__(self) -> Pushed:
        return self

    async def __anext__(self) -> Message:
        while True:
            with suppress(IndexError):  # other threads take from here, too
                while True:
                    for message in self._hand_out([self._ahead.popleft()]):
                        return message
            if self._subscription is None:
                raise StopAsyncIteration
            messages = await self._next(inf)
            self._ahead.extend(messages)
            if len(messages) > 1:
                self._carrier.tell(self._wake)

    async def __aenter__(self) -> Pushed:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        # The program may still work on messages that it got from here.
        if self._subscription:
            with suppress(RingwayError, RuntimeError):  # the client, or its loop, may be closed
                retire = self._carrier.engine.retire
                self._carrier.tell(retire, self._queue, self._subscription, self._take_ahead())

    async def next(self, wait: Seconds) -> list[Message]:
        """The messages of the next push; an empty list if there is none for ``wait`` seconds.

        :meth:`Source.ack` settles them with one request.
        """
        left = arguments.forever(wait, "wait")
        end = monotonic() + left
        while True:
            messages = self._hand_out(self._drain()) or self._hand_out(await self._next(left))
            left = end - monotonic()
            if messages or left <= 0:
                return messages

    async def _next(self, wait: float) -> list[Message]:
        """Waits for a push. Returns no messages after ``wait`` seconds, or as soon as another
        caller has left some in ``_ahead``."""
        end = monotonic() + wait
        subscription = self._subscription
        if subscription is None:
            raise ClientClosed("the subscription was closed")
        engine = self._carrier.engine

        def begin(waiter: Waiter) -> None:
            # This and `_wake` run in the event loop of the connections, so no wake-up is missed.
            if self._ahead:
                waiter.set_result(None)
            else:
                engine.next(subscription, wait, waiter)
                engine.follow_limits(self._queue, self._limits)
                self._follow_demand(subscription)

        try:
            pushed = await self._carrier.wait(begin, subscription.put_back)
        except (NoSuchQueue, Draining) as error:
            is_same = subscription is self._subscription and self._losses == engine.losses
            if is_same and isinstance(error, NoSuchQueue):
                with suppress(RingwayError):  # shows the client that its queue was deleted
                    await self._source.confirm(ANSWER_SECONDS)
                raise
            await self._begin_again(subscription, end)
            return await self._next(max(end - monotonic(), 0))
        if pushed is None:
            return []
        lease, delivery = pushed
        return self._source.messages(self._queue, delivery, lease)

    def _wanted(self, subscription: Subscription | None) -> tuple[int, int]:
        """The credit that the program has set."""
        messages, bytes_max = (subscription and subscription.credit) or self._terms[:2]
        return arguments.whole(messages, "credit"), bytes_max

    def _follow_demand(self, subscription: Subscription) -> None:
        """Limits count deliveries, so messages must not collect here and then begin together."""
        if subscription.closed or not (self._limits.is_limited or subscription.allowance):
            return
        messages, bytes_max = self._wanted(subscription)
        if self._limits.is_limited:
            messages = min(messages, max(subscription.demand(), 1))
        if subscription.allowance != (messages, bytes_max):
            subscription.allowance = messages, bytes_max
            self._carrier.engine.restate(self._queue, subscription)

    def _wake(self) -> None:
        """Ends the wait of one caller for each message in ``_ahead``."""
        if subscription := self._subscription:
            subscription.wake(len(self._ahead))

    def _hand_out(self, messages: list[Message]) -> list[Message]:
        """Passes messages to the program, which then has to settle them within the whole lease
        time."""
        messages = [message for message in messages if message.claim()]
        for message in messages:
            message.leave()
        if messages and not messages[0].lease.is_fresh:
            self._carrier.tell(self._carrier.engine.extend, messages[0].lease)
        return messages

    async def credit(self, messages: int, bytes_max: int = 0) -> None:
        """Changes how much may be unsettled; 0 messages pause the subscription."""
        subscription = self._subscription
        if subscription is None:
            return
        request = requests.credit(self._queue, subscription.id, messages, bytes_max)
        subscription.credit = messages, bytes_max
        if subscription.allowance:
            self._carrier.tell(self._follow_demand, subscription)
        elif subscription.id:  # otherwise it is sent when the subscription begins again
            try:
                await self._carrier.call(request)
            except (NoSuchQueue, NoSuchLease):
                if self._losses == self._carrier.engine.losses:
                    raise

    def close(self) -> None:
        """Ends the subscription. Its unsettled messages return to the queue at once. For those
        that the program has not received, the delivery does not count."""
        subscription, self._subscription = self._subscription, None
        ahead = self._take_ahead()
        if subscription:
            subscription.closed = True
            engine = self._carrier.engine
            self._carrier.tell(engine.unsubscribe, self._queue, subscription, ahead)

    def _take_ahead(self) -> set[Lease]:
        """Removes the messages that the program has not received, and returns their leases."""
        return {message.lease for message in self._drain()}

    def _drain(self) -> list[Message]:
        """Empties ``_ahead``, which other threads may use meanwhile."""
        messages = []
        with suppress(IndexError):
            while True:
                messages.append(self._ahead.popleft())
        return messages
