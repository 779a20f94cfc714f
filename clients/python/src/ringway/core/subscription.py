"""A subscription, which continues over any number of connections, with its unread deliveries."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringway.core.replies import Delivery
from ringway.core.requests import Request
from ringway.core.ticket import Ticket, Waiter

if TYPE_CHECKING:
    from ringway.core.lease import Lease


class Subscription:
    """Belongs to a link, which subscribes again on each new connection.

    It is the waiter of its own request, and ``opened`` gets only the first reply. Messages that
    were pushed before a connection broke are delivered again, so ``generation`` counts the
    connections, and deliveries of an earlier one are invalid.
    """

    def __init__(
        self, request: Request[int], opened: Waiter, hold: Callable[[Subscription, Delivery], Lease]
    ) -> None:
        self.request = request
        self.opened = opened
        self.id = 0
        self.generation = 0
        self.closed = False
        self.credit: tuple[int, int] | None = None
        """Messages and bytes that may be unsettled, if the program has changed that."""
        self.allowance: tuple[int, int] | None = None
        """The credit that holds instead, in a queue that has or had limits."""
        self.began: Callable[[Subscription], None] | None = None
        """Called when the subscription has begun on a new connection."""
        self._hold = hold
        self._out: weakref.WeakSet[Lease] = weakref.WeakSet()
        self._ready: deque[tuple[Lease, Delivery]] = deque()
        self._waiters: deque[Ticket] = deque()
        self._error: Exception | None = None

    @property
    def queue(self) -> int:
        """The id of its queue, with which its request begins."""
        return int.from_bytes(self.request.body[:8], "little")

    def done(self) -> bool:
        """Whether it was closed."""
        return self.closed

    def set_result(self, result: Any, /) -> None:
        """Notes that it has begun, perhaps on a new connection."""
        self.id = result
        if self.began:
            self.began(self)
        if not self.opened.done():
            self.opened.set_result(self)

    def set_exception(self, exception: Any, /) -> None:
        """Notes that it has ended or could not begin."""
        self._error = exception
        if not self.opened.done():
            self.opened.set_exception(exception)
        while self._waiters:
            self._waiters.popleft().fail(exception)

    def interrupted(self) -> None:
        """Notes the end of its connection, with which all deliveries end."""
        self.generation += 1
        self.id = 0
        self._ready.clear()
        self._out.clear()

    def deliver(self, delivery: Delivery) -> None:
        """Passes a delivery to the first caller that waits, or keeps it and its lease until there
        is one."""
        self._ready.append((self._hold(self, delivery), delivery))
        self._serve()

    def next(self, ticket: Ticket) -> None:
        """Answers ``ticket`` with the next delivery and its lease, when there is one."""
        while self._ready and self._ready[0][0].lost and not self.closed:
            self._ready.popleft()
        if self._ready and not self.closed:
            self._give(ticket)
        elif self._error:
            ticket.fail(self._error)
        else:
            self._waiters.append(ticket)

    def give_up(self, ticket: Ticket) -> None:
        """Ends the wait of a caller."""
        if ticket in self._waiters:
            self._waiters.remove(ticket)
            if not ticket.waiter.done():
                ticket.answer(None)

    def wake(self, count: int) -> None:
        """Ends the wait of up to ``count`` callers without a delivery."""
        while count and self._waiters:
            ticket = self._waiters.popleft()
            if not ticket.waiter.done():
                ticket.answer(None)
                count -= 1

    def put_back(self, delivery: tuple[Lease, Delivery] | None) -> None:
        """Takes the answer back that a cancelled caller got, and passes it to the next caller."""
        if delivery is None:
            self.wake(1)
        elif not delivery[0].lost:
            self._ready.appendleft(delivery)
            self._serve()

    def take_back(self) -> list[Lease]:
        """Removes all unread deliveries. Returns all leases that may have unread messages."""
        leases = [*self._out, *(lease for lease, _ in self._ready)]
        self._ready.clear()
        return leases

    def is_in_use(self) -> bool:
        """Whether the program has unsettled messages of this subscription."""
        return any(lease.is_in_use for lease in self._out)

    def demand(self) -> int:
        """The messages on which the program works, and one for each caller that waits."""
        held = (len(lease.open - lease.missed.keys()) for lease in self._out if not lease.lost)
        return sum(held) + sum(not ticket.waiter.done() for ticket in self._waiters)

    def _serve(self) -> None:
        while self._ready and self._waiters:
            self._give(self._waiters.popleft())

    def _give(self, ticket: Ticket) -> None:
        if not ticket.waiter.done():
            self._out.add(self._ready[0][0])
            ticket.answer(self._ready.popleft())
