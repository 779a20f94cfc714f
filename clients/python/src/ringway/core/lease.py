"""A lease, and what has become of each of its messages."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from time import monotonic
from typing import Literal

from ringway.core.replies import Delivery, Settled
from ringway.core.subscription import Subscription
from ringway.core.ticket import Timer
from ringway.errors import Fate

Way = Literal["ack", "result", "nack", "reject", "fail", "move"]
"""How a message is settled. ``result`` acknowledges it and stores a result. ``move`` gives it
another lease."""


class Lease:
    """The lease of one delivery. Its messages are named by their positions.

    Invariant: a position is in ``open`` or in ``ways``, and only a reply of the server that
    confirms a settlement moves it. A lease of a subscription also ends with the connection on which
    it arrived.
    """

    def __init__(
        self, queue: int, delivery: Delivery, pushed: tuple[Subscription, int] | None = None
    ) -> None:
        self.queue = queue
        self.id = delivery.lease
        self.seconds = delivery.seconds
        self.open = set(range(len(delivery.messages))) if delivery.lease else set()
        self.ways: dict[int, Way] = {}
        """How each settled message was settled."""
        self.missed: dict[int, Fate] = {}
        """Open messages that the server does not have under this lease any more. The fate is
        unknown if an attempt whose reply was lost may have settled the message."""
        self.timer: Timer | None = None
        self.arrival = self.began = monotonic()
        self._tried: dict[int, Way | None] = {}
        """The way of all attempts to settle a message; None if they differ."""
        self._sent: set[int] = set()
        self._retried: set[int] = set()
        self._unread = set(self.open)
        self._left: set[int] = set()
        self._ended = False
        self._pushed = pushed

    @property
    def lost(self) -> bool:
        """Whether it is known to have ended."""
        if self._ended or self._pushed is None:
            return self._ended
        subscription, generation = self._pushed
        return subscription.closed or subscription.generation != generation

    @property
    def is_pushed(self) -> bool:
        """Whether it belongs to a subscription."""
        return self._pushed is not None

    @property
    def is_fresh(self) -> bool:
        """Whether nearly all of its time is left."""
        return monotonic() - self.began < self.seconds / 10

    @property
    def wanted(self) -> bool:
        """Whether the client still has to settle some of its messages."""
        return not self.open <= self._left

    @property
    def is_in_use(self) -> bool:
        """Whether some of its messages can still be settled."""
        return not self.lost and not self.open <= self.missed.keys()

    def claim(self, position: int) -> bool:
        """Reserves a message that was fetched in advance, to hand it to the program or to return
        it. Of several threads, only one gets True."""
        try:
            self._unread.remove(position)
        except KeyError:
            return False
        return True

    def claim_unread(self) -> list[int]:
        """Reserves all messages that the program has not received."""
        claimed: list[int] = []
        with suppress(KeyError):
            while True:
                claimed.append(self._unread.pop())
        return claimed

    def intend(self, positions: set[int], way: Way) -> None:
        """Notes how the program wants to settle these messages."""
        for position in positions:
            if self._tried.setdefault(position, way) != way:
                self._tried[position] = None

    def attempt(self, positions: set[int], way: Way) -> None:
        """Notes a request that is to settle these messages."""
        self.intend(positions, way)
        if not self._sent.isdisjoint(positions):
            self._retried |= self._sent & positions
        self._sent |= positions

    def was_tried(self, position: int) -> bool:
        """Whether the program has tried to settle a message."""
        return position in self._tried

    def may_hold(self, position: int) -> bool:
        """Whether the server has not said that a message has left the lease. A restart lets a
        lease outlast its time and its connection."""
        return position in self.open and position not in self.missed

    def may_be_acknowledged(self, position: int) -> bool:
        """Whether the program has not tried to settle a message in another way."""
        return self._tried.get(position, "ack") == "ack"

    def answered(self, positions: set[int], way: Way, reply: Settled) -> Settled:
        """Notes the reply to an attempt, and returns what the attempt has settled."""
        missed = reply.missed(positions)
        if reply.repeated and not reply.unknown and self._is_running():
            # The lease has not ended, so the request whose reply was lost has settled these.
            ours = {at for at in missed & self.open if self._tried[at] and at not in self.missed}
            missed -= ours
            reply = replace(reply, settled=reply.settled + len(ours), stale=reply.stale - len(ours))
        if missed:
            positions = positions - missed
            self.miss(missed, reply.repeated)
        for position in positions:
            self.ways[position] = way
        self.open -= positions
        self._rest_if_done()
        return reply

    def miss(self, positions: set[int], is_doubtful: bool = False) -> None:
        """Notes that these messages are not under this lease any more."""
        for position in positions & self.open:
            is_unknown = is_doubtful or position in self._retried
            self.missed.setdefault(position, Fate.UNKNOWN if is_unknown else Fate.REFUSED)
        self._left |= positions
        self._rest_if_done()

    def end(self) -> None:
        """Notes that the lease has ended. Its open messages are delivered again."""
        self._ended = True
        self.rest()

    def leave(self, position: int) -> None:
        """Leaves an open message to the program: the lease is not extended for it."""
        self._left.add(position)
        self._rest_if_done()

    def rest(self) -> None:
        """Stops extending the lease."""
        if self.timer:
            self.timer.cancel()
            self.timer = None

    def _is_running(self) -> bool:
        """Whether the lease cannot have ended. A tenth is left for the way from the server."""
        is_in_time = monotonic() - self.began < 0.9 * self.seconds
        return is_in_time and not self.is_pushed and not self._ended

    def _rest_if_done(self) -> None:
        if not self.wanted:
            self.rest()
