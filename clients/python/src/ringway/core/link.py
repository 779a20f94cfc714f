"""The requests to one shard: those that wait, those in flight, and repeats after a lost connection.

A link has no socket and no clock. Its caller passes received data and the time, in seconds of a
monotonic clock. A link outlives its connections.
"""

from __future__ import annotations

import random
import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from ringway.core import requests, settling
from ringway.core.clusters import OtherCluster
from ringway.core.codes import GOODBYE, REPLY, Code, Kind
from ringway.core.fields import Fields
from ringway.core.frames import FRAME_BYTES_MAX, HEADER, Frame, FrameReader, frame
from ringway.core.lease import Lease
from ringway.core.replies import Cluster, Greeting, read_delivery, read_greeting
from ringway.core.subscription import Subscription
from ringway.core.ticket import Callback, Ticket
from ringway.errors import (
    ClientClosed,
    ConnectFailed,
    ConnectionLost,
    DeadlineExceeded,
    Draining,
    Fate,
    NotRingway,
    ProtocolBroken,
    RingwayError,
    TurnedAway,
    Unauthorized,
    Unreachable,
    UnsupportedVersion,
    refusal,
)
from ringway.version import VERSION

T = TypeVar("T")
PAUSE, PAUSE_MAX = 0.05, 1.0
"""Seconds before the first attempt to connect again, and the limit of its doubling. That leaves a
pool several attempts in the 5 s for which its leases outlive a restart."""
CLEAN_GOODBYE = 1
"""The stream of a goodbye after which each request without a reply can be sent again."""
GOING_DOWN = b"the server is going down"
"""The sentence with which a stopping server refuses a request. It ends the connection later."""
WRITE_BYTES = 262_144
"""Bytes after which no further request is added to a write."""
SLEEPING_MAX = 2048
"""Requests that a server lets sleep for one connection."""
GREETING_NUMBER = int.from_bytes(b"\r\n\r\n", "little")
"""The number of the greeting is a line break, so that servers of text protocols answer at once."""
_MAJOR, _MINOR, _PATCH = map(int, VERSION.split("."))
CLIENT = 2 << 28 | _MAJOR << 24 | _MINOR << 16 | _PATCH << 10
"""The bits in the stream of a greeting that name this client and its version."""
OPTIONAL = 1 << 31
"""The bit in the stream of a greeting that says that the client can do without the connection."""
_TURNED_AWAY: dict[int, type[ConnectFailed]] = {
    Code.UNAUTHORIZED: Unauthorized,
    Code.UNSUPPORTED_VERSION: UnsupportedVersion,
    Code.TOO_MANY_CONNECTIONS: TurnedAway,
    Code.DRAINING: TurnedAway,
    Code.OVERLOADED: TurnedAway,
}
_OUR_FAULT = (Code.MALFORMED, Code.FRAME_TOO_LARGE, Code.UNKNOWN_KIND)


@dataclass(slots=True)
class Abilities:
    """What the links of a client have learnt about their server."""

    cluster: Cluster | None = None
    hosts: tuple[str, ...] = ()
    has_greeted: bool = False


class Link:
    """Sends requests and returns their replies, over any number of connections.

    Invariant: a ticket is in ``waiting`` or in ``flight``, never in both, until it is answered.
    """

    def __init__(
        self, token: Callable[[], bytes] = bytes, abilities: Abilities | None = None
    ) -> None:
        self.greeting: Greeting | None = None
        """The server's greeting; None while there is no connection."""
        self.waiting: deque[Ticket] = deque()
        self.flight: dict[int, Ticket] = {}
        self.pushes: dict[int, Subscription] = {}
        self.trouble: ConnectFailed | None = None
        """Why there is no connection."""
        self.unresolved: str | None = None
        """The name of a host while its addresses are being looked up."""
        self.was_there = False
        """Whether the server has answered before. Requests then wait for it to return."""
        self.adopts = True
        """Whether the next greeting may change the cluster that the client uses."""
        self.shard: int | None = None
        """The shard that the greeting asks for."""
        self.first: Greeting | None = None
        """For a shortcut: the greeting of the client's first connection. Only ``shard`` of that
        server is accepted."""
        self.paused: dict[int, Kind | None] = {}
        """Partitions whose requests are not sent, since they may move to another link: those of
        one kind, or all."""
        self.used = 0.0
        self._token = token
        self._reader = FrameReader()
        self._first = b""
        self._greeted = False
        self._number = 0
        self._waits = 0
        self._sleeping = 0
        self._failures = 0
        self._heard = 0.0
        self._goodbye: tuple[int, str] | None = None
        self._has_clean_end = False
        self._put_off: set[Ticket] = set()
        """Requests that a stopping server has refused. They stay in flight until its end."""
        self._fence: Ticket | None = None
        self._abilities = abilities or Abilities()

    def submit(self, ticket: Ticket, now: float) -> None:
        """Adds a request, which is sent as soon as a connection has room for it."""
        self.used = now
        self.waiting.append(ticket)

    def submit_first(self, tickets: list[Ticket]) -> None:
        """Adds requests that are sent before all that wait."""
        self.waiting.extendleft(reversed(tickets))

    def verify(self) -> None:
        """Lets all requests wait until the connection has answered a ping."""
        flight = self.flight
        waiter = Callback(is_obsolete=lambda: self.flight is not flight)
        self.waiting.appendleft(Ticket(requests.ping(), waiter, is_fence=True))

    def hand_over(self, partition: int | None = None) -> list[Ticket]:
        """Removes the unsent requests of a partition, or all that another link can send."""
        if partition is None:
            tickets, self.waiting, self.paused = self.waiting, deque(), {}
            return [it for it in tickets if it.request.partition is not None]
        tickets, self.waiting = self.waiting, deque()
        moved: list[Ticket] = []
        for ticket in tickets:
            moves = ticket.request.partition == partition and not ticket.request.subscription
            (moved if moves else self.waiting).append(ticket)
        return moved

    def is_tied(self, partition: int) -> bool:
        """Whether a partition has to stay here for an unknown time. The end of a subscription must
        not pass its acknowledgements, nor a put one that a full queue holds."""
        return any(push.request.partition == partition for push in self.pushes.values()) or any(
            it.request.wait and it.request.kind == Kind.PUT and it.request.partition == partition
            for it in self.flight.values()
        )

    def expects_reply(self, partition: int) -> bool:
        """Whether a partition has a request in flight that the server answers without a wait."""
        sent = (ticket.request for ticket in self.flight.values() if ticket not in self._put_off)
        return any(it.partition == partition and not (it.wait or it.sleeps) for it in sent)

    def holds(self, ticket: Ticket) -> bool:
        """Whether a request waits here, or is in flight."""
        return ticket in self.waiting or ticket in self.flight.values()

    def opened(self, now: float) -> bytes:
        """Notes a new connection. Returns the greeting to send."""
        self._reader, self._first, self._goodbye = FrameReader(), b"", None
        self._greeted, self._heard = True, now
        return self.greet()

    def greet(self) -> bytes:
        """The first frame of a connection."""
        stream = 0 if self.shard is None else self.shard + 1
        stream |= CLIENT | (OPTIONAL if self.first else 0)
        return frame(Kind.GREET, GREETING_NUMBER, requests.greet(self._token()).body, stream)

    def received(self, data: bytes, now: float) -> None:
        """Handles received data. :class:`RingwayError` if the connection is unusable."""
        self._heard = now
        if self.greeting is None and len(self._first) < HEADER.size:
            self._first += data
            _check_first(self._first)
        for one in self._reader.feed(data):
            if one.kind == GOODBYE:
                self._goodbye = one.code, one.body.decode("utf-8", "replace")
                self._has_clean_end = one.stream == CLEAN_GOODBYE
                if self.greeting is None:
                    raise self._turned_away(one)
            elif self.greeting is None:
                if one.code:
                    raise self._turned_away(one)
                self.greeting = self._of_our_server(_read(read_greeting, one))
                self.trouble, self.was_there = None, True
                self._abilities.has_greeted = True
            else:
                self._answered(one, now)

    def outgoing(self, now: float) -> bytes:
        """The data to send now. Call this again after it was written, since there may be more."""
        if self.greeting is None or self._goodbye:
            return b""
        room = self.greeting.requests_in_flight_max - len(self.pushes) + len(self._put_off)
        # Requests that wait at the server must leave room for other requests.
        waits_max = self.greeting.requests_in_flight_max // 2
        frames: list[bytes] = []
        size = 0
        put_off: list[Ticket] = []
        while self.waiting and len(self.flight) - self._sleeping < room and size < WRITE_BYTES:
            if self._fence and not self._fence.waiter.done():
                break
            ticket = self.waiting.popleft()
            if ticket.waiter.done():
                continue
            if self.paused and self._is_paused(ticket.request):
                put_off.append(ticket)
                continue
            if not ticket.may_be_sent(now):
                ticket.fail(ConnectionLost("there was no connection again while it was safe"))
                continue
            if ticket.request.sleeps and self._sleeping >= SLEEPING_MAX:
                if ticket.request.look is None:
                    put_off.append(ticket)
                    continue
                ticket.request = ticket.request.look
            if ticket.request.wait and self._waits >= waits_max:
                put_off.append(ticket)
                continue
            frames.append(self.send(ticket, now))
            size += len(frames[-1])
        self.waiting.extendleft(reversed(put_off))
        return b"".join(frames)

    def send(self, ticket: Ticket, now: float) -> bytes:
        """Notes that a request is in flight, and returns its frame."""
        self._number = self.next_number()
        if ticket.first_sent is None:
            ticket.first_sent = now
        ticket.sendings += 1
        self._waits += ticket.request.wait > 0
        self._sleeping += ticket.request.sleeps
        self.flight[self._number] = ticket
        self._fence = ticket if ticket.is_fence else None
        request = ticket.request
        body = request.renew(now - ticket.first_sent) if request.renew else request.body
        return frame(request.kind, self._number, body)

    def lost(self, error: RingwayError, now: float) -> None:
        """Handles the end of a connection, or a failed attempt to connect.

        Requests that can be repeated safely wait for the next connection, in their old order and
        before later ones. The others fail with an unknown result.
        """
        never_worked = self.greeting is None
        self.greeting, self._greeted = None, False
        self.trouble = error if isinstance(error, ConnectFailed) else None
        again = []
        for push in self.pushes.values():
            # After a restart or a failover these leases last, and their end would use an attempt.
            for unread in settling.unread(push.take_back()):
                again.append(Ticket(unread, Callback(is_obsolete=push.done)))
            again.append(Ticket(push.request, push))
            push.interrupted()
        is_our_fault = self._goodbye and self._goodbye[0] in _OUR_FAULT
        blamed = list(self.flight.values()) if is_our_fault else []
        for ticket in sorted(self.flight.values(), key=lambda it: it not in self._put_off):
            if self._has_clean_end and not ticket.request.sleeps and ticket not in self._put_off:
                ticket.sendings -= 1
            if ticket in blamed or not ticket.may_be_sent(now):
                ticket.fail(self._fate_unknown(blamed == [ticket], error))
            else:
                again.append(ticket)
        self.flight, self.pushes, self._waits, self._fence = {}, {}, 0, None
        self._sleeping, self._put_off, self._has_clean_end = 0, set(), False
        self.waiting.extendleft(reversed(again))
        if never_worked:
            self._failures += 1
            self._give_up_if_hopeless(error)

    def expire(self, ticket: Ticket) -> None:
        """Ends a request whose deadline has passed."""
        if ticket.sendings:
            ticket.fail(DeadlineExceeded("no answer within the deadline", Fate.UNKNOWN))
        elif ticket in self._put_off:
            ticket.fail(Draining(GOING_DOWN.decode()))
        elif self.greeting:
            ticket.fail(DeadlineExceeded("the connection had no room within the deadline"))
        else:
            ticket.fail(self.why_not())

    def why_not(self) -> RingwayError:
        """The reason why there is no connection, as a new error for each request."""
        if self._greeted and self._abilities.has_greeted:
            return Unreachable("the server accepts connections, but has not greeted in time")
        if self._greeted:
            return NotRingway("it accepts connections and says nothing, as Redis does for example")
        if self.trouble:
            return type(self.trouble)(str(self.trouble), Fate.NOT_SENT)
        if self.unresolved:
            return Unreachable(f"the lookup of {self.unresolved} did not end within the deadline")
        return Unreachable("no connection within the deadline: the host does not answer")

    def pause(self) -> float:
        """Seconds before the next attempt to connect. They double each time, and vary at random."""
        return min(PAUSE_MAX, PAUSE * 2.0 ** min(self._failures, 16)) * random.uniform(0.5, 1)

    def is_alive(self, now: float, heartbeat: float) -> bool:
        """Whether the peer has sent data recently. Sends a ping after half of that time."""
        if self.silence(now) > heartbeat / 2:
            self.ping()
        return self.silence(now) < heartbeat * 2

    def silence(self, now: float) -> float:
        """For how long the peer has sent no data."""
        return now - self._heard

    def ping(self) -> bool:
        """Sends a ping. Returns False instead if one is unanswered."""
        if any(one.request.kind == Kind.PING for one in (*self.flight.values(), *self.waiting)):
            return False
        self.waiting.appendleft(Ticket(requests.ping(), Callback()))
        return True

    def has(self, subscription: int) -> bool:
        """Whether a subscription has begun on the current connection."""
        return any(push.id == subscription for push in self.pushes.values())

    def is_wanted(self) -> bool:
        """Whether a request or a subscription needs a connection."""
        return bool(self.flight or self.pushes) or any(
            not ticket.waiter.done() for ticket in self.waiting
        )

    def is_idle(self) -> bool:
        """Whether it has a working connection on which no data is expected or waits to be sent."""
        is_used = self.waiting or self.flight or self.pushes or self._reader.is_within_frame()
        return self.greeting is not None and not self._goodbye and not is_used

    def next_number(self) -> int:
        """The number that the next request gets."""
        number = self._number % 0xFFFF_FFFF + 1
        while number in self.flight or number in self.pushes:
            number = number % 0xFFFF_FFFF + 1
        return number

    def note_use(self, when: float) -> None:
        """Notes that the server has answered a request on the lent connection."""
        self.used = self._heard = when

    def forget(self, push: Subscription, _: object) -> None:
        """Removes a subscription that the client has ended."""
        self.pushes = {number: one for number, one in self.pushes.items() if one is not push}

    def release(self, request: requests.Request[Any], value: Any) -> None:
        """Answers a request locally. Messages in its late reply return to the queue."""
        for ticket in (*self.flight.values(), *self.waiting):
            if ticket.request is request and not ticket.waiter.done():
                ticket.answer(value)

    def withdraw_abandoned(self) -> None:
        """Ends the waits in the server whose callers have left."""
        flight, numbers = self.flight, []
        for number, ticket in flight.items():
            may_wait = ticket.request.wait or ticket.request.sleeps
            if may_wait and not ticket.is_withdrawn and ticket.waiter.done():
                ticket.is_withdrawn = True
                numbers.append(number)
        if numbers:
            waiter = Callback(is_obsolete=lambda: self.flight is not flight)
            self.waiting.appendleft(Ticket(requests.withdrawal(numbers), waiter))

    def is_busy(self) -> bool:
        """Whether a caller waits for a reply, or a subscription may get messages to return."""
        if any(ticket.request.kind == Kind.SUBSCRIBE for ticket in self.flight.values()):
            return True
        return any(not ticket.waiter.done() for ticket in (*self.flight.values(), *self.waiting))

    def close(self) -> None:
        """Ends takes that wait and subscriptions. Other requests may still be answered."""
        tickets = (*self.flight.values(), *self.waiting)
        begun = [one.waiter for one in tickets if isinstance(one.waiter, Subscription)]
        for push in (*self.pushes.values(), *begun):
            push.closed = True
            push.set_exception(ClientClosed("the client was closed"))
        for ticket in tickets:
            if ticket.request.sleeps or (ticket.request.kind == Kind.TAKE and ticket.request.wait):
                ticket.fail(ClientClosed("the client was closed"))

    def abort(self) -> None:
        """Ends all requests."""
        for ticket in (*self.flight.values(), *self.waiting):
            fate = Fate.UNKNOWN if ticket.sendings else Fate.NOT_SENT
            ticket.fail(ClientClosed("the client was closed before the answer came", fate))

    def _is_paused(self, request: requests.Request[Any]) -> bool:
        if request.partition is None or request.partition not in self.paused:
            return False
        return self.paused[request.partition] in (None, request.kind) and not request.subscription

    def _of_our_server(self, greeting: Greeting) -> Greeting:
        if first := self.first:
            is_as_known = greeting.is_of_server(first) and greeting.partitions == first.partitions
            if not is_as_known or greeting.shard != self.shard:
                raise ConnectFailed("it leads to another server or shard")
        if greeting.cluster != self._abilities.cluster:
            if not self.adopts:
                self._greeted = False
                raise OtherCluster("it belongs to a different cluster than the other hosts")
            self._abilities.cluster = greeting.cluster
        self._abilities.hosts = greeting.hosts
        return greeting

    def _answered(self, one: Frame, now: float) -> None:
        push = self.pushes.get(one.request)
        if push and one.kind == Kind.TAKE | REPLY:
            push.deliver(_read(read_delivery, one))
            return
        if push:
            del self.pushes[one.request]
            self._push_ended(push, one, now)
            return
        ticket = self.flight.pop(one.request, None)
        if ticket is None or one.kind != ticket.request.kind | REPLY:
            error = ProtocolBroken(f"a reply of kind {one.kind:#x} without a request")
            if ticket:
                ticket.fail(error)
            raise error
        self._failures = 0
        self._waits -= ticket.request.wait > 0
        self._sleeping -= ticket.request.sleeps
        if one.code:
            if one.code == Code.DRAINING and one.body == GOING_DOWN and not ticket.waiter.done():
                ticket.sendings -= 1
                self._put_off.add(ticket)
                self.flight[one.request] = ticket
                return
            refused = refusal(one.code, one.body.decode("utf-8", "replace"))
            if ticket.sendings > 1:
                # A refused repeat does not show whether the first attempt was carried out.
                refused.fate = Fate.UNKNOWN
            ticket.fail(refused)
            return
        try:
            value = _read(ticket.request.read, one, ticket.sendings > 1)
        except ProtocolBroken as senseless:
            ticket.fail(senseless)
            raise
        if isinstance(ticket.waiter, Subscription) and not ticket.waiter.closed:
            self.pushes[one.request] = ticket.waiter
        if ticket.request.kind == Kind.SUBSCRIBE and ticket.waiter.done():
            self._end_unwanted(one.request, ticket.request, value)
        elif ticket.waiter.done():
            self.unclaimed(ticket.request, value, now)
        else:
            ticket.answer(value)

    def unclaimed(self, request: requests.Request[Any], value: Any, now: float) -> None:
        """Handles a reply whose caller has gone: its messages return to the queue."""
        undo = request.unclaimed and request.unclaimed(value)
        if undo:
            self.submit(Ticket(undo, Callback()), now)

    def _end_unwanted(self, number: int, request: requests.Request[int], id: int) -> None:
        """Ends a subscription that was closed before it began. The server pushes until it has
        confirmed the stop, and these messages return without counting their delivery."""
        push = Subscription(request, Callback(), lambda it, delivery: Lease(it.queue, delivery))
        push.id, push.closed, self.pushes[number] = id, True, push
        forget = partial(self.forget, push)

        def stopped(_: object) -> None:
            unread = [Ticket(one, Callback()) for one in settling.unread(push.take_back())]
            end = Ticket(requests.unsubscribe(push.queue, id), Callback(forget, forget))
            self.submit_first([*unread, end])

        stop = Ticket(requests.credit(push.queue, id, 0), Callback(stopped, forget), is_fence=True)
        self.submit_first([stop])

    def _push_ended(self, push: Subscription, one: Frame, now: float) -> None:
        push.interrupted()
        if one.code == Code.NO_SUCH_LEASE:
            # The queue was spread over more shards: subscribe again.
            self.submit(Ticket(push.request, push), now)
        else:
            push.set_exception(refusal(one.code, one.body.decode("utf-8", "replace")))

    def _fate_unknown(self, surely: bool, error: RingwayError) -> RingwayError:
        if surely and self._goodbye:
            return refusal(*self._goodbye)
        why = self._goodbye[1] if self._goodbye else str(error)
        return ConnectionLost(f"the connection broke before the answer came: {why}")

    def _turned_away(self, one: Frame) -> ConnectFailed:
        sentence = one.body.decode("utf-8", "replace")
        return _TURNED_AWAY.get(one.code, ConnectFailed)(sentence)

    def _give_up_if_hopeless(self, error: RingwayError) -> None:
        """Fails all requests, unless the server has answered before and may return."""
        if isinstance(error, TurnedAway) or (
            self.was_there and not isinstance(error, Unauthorized | UnsupportedVersion)
        ):
            return
        waiting, self.waiting = self.waiting, deque()
        for ticket in waiting:
            ticket.fail(self.why_not())


def _read(read: Callable[[Fields], T], one: Frame, repeated: bool = False) -> T:
    """The value of a reply. :class:`ProtocolBroken` if it has none."""
    try:
        return read(Fields(one.body, repeated))
    except (ValueError, IndexError, struct.error) as error:
        raise ProtocolBroken(f"a reply of kind {one.kind:#x} makes no sense") from error


def _check_first(first: bytes) -> None:
    """Checks the first bytes of a peer, which show whether it is a Ringway server."""
    length = int.from_bytes(first[:4].ljust(4, b"\0"), "little")
    kind = first[4] if len(first) > 4 else GOODBYE
    if length <= FRAME_BYTES_MAX and kind in (GOODBYE, Kind.GREET | REPLY):
        return
    speaks = "something else"
    if first.startswith((b"HTTP", b"<")):
        speaks = "HTTP"
    elif first.startswith((b"-", b"+")):
        speaks = "Redis's protocol"
    elif first.startswith(b"\x15\x03"):
        speaks = "TLS"
    raise NotRingway(f"that is no Ringway server: it speaks {speaks}")
