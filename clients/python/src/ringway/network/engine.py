"""The connections of a client to its shards, for both clients. It belongs to one event loop.

All methods are called in that loop and return at once. Results go to a waiter.
"""

from __future__ import annotations

import enum
import logging
import secrets
import weakref
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from time import monotonic
from typing import Any

from ringway.core import requests, settling
from ringway.core.answers import Answers
from ringway.core.codes import Kind
from ringway.core.control import Limited
from ringway.core.deadline import ANSWER_SECONDS, Deadline, Timeout
from ringway.core.holdings import Holdings
from ringway.core.lease import Lease
from ringway.core.link import Abilities
from ringway.core.replies import Delivery
from ringway.core.requests import Request
from ringway.core.routing import Spreading, any_part, partition_of_id, partition_of_name
from ringway.core.subscription import Subscription
from ringway.core.ticket import Callback, Ticket, Waiter
from ringway.core.waits import Loop, first_of
from ringway.errors import ClientClosed, DeadlineExceeded, NoSuchLease, NoSuchQueue
from ringway.network.endpoint import Endpoint
from ringway.network.loan import Loan
from ringway.network.mailbox import Mailbox
from ringway.network.router import Router
from ringway.network.scope import Scope
from ringway.network.settings import Settings

log = logging.getLogger("ringway")


RETIRE_SECONDS = 1
"""The interval at which a dropped subscription is checked for unsettled messages."""
RELEASE_SECONDS = 0.05
"""The interval at which takes that are to be ended are looked for."""
LIMITS_SECONDS = 1
"""The shortest interval at which a consumer asks whether its queue has limits."""
_SETTLING = (Kind.ACK, Kind.NACK, Kind.EXTEND, Kind.FINISH)
"""Requests that a draining client still accepts, because they settle messages."""


class State(enum.Enum):
    """The state of a client's connections."""

    IDLE = "idle"
    """There is no connection. The next call makes one."""
    CONNECTING = "connecting"
    """A connection is being made."""
    READY = "ready"
    """Requests are sent at once."""
    DRAINING = "draining"
    """The client is being closed, and waits for replies to earlier requests."""
    CLOSED = "closed"
    """The client was closed."""


class Engine:
    """Sends each request to the endpoint that the router chooses, and keeps subscriptions and
    leases."""

    def __init__(self, settings: Settings, loop: Loop) -> None:
        self.state = State.IDLE
        self.losses = 0
        """Connections that have ended. Ids of queues from before may be outdated."""
        self.watchers: list[Callable[[State], None]] = []
        self.loans: dict[int | None, Loan] = {}
        """The latest loan for each partition, which may have ended. Any thread may read this."""
        self.first_part = any_part()
        """The number of the part with which this client begins."""
        self.spreadings: dict[str, Spreading] = {}
        """The turns of the spread queues, by their names."""
        self._is_closing = False
        self._settings = settings
        self._loop = loop
        self._scope = Scope(loop)
        self._producer = secrets.randbits(64)
        self._batches = count()
        self._abilities = Abilities()
        self._router = Router(settings, self._scope, self._abilities, self._changed)
        self._endpoint_of = self._router.endpoint_of
        self._apart: dict[int | None, Endpoint] = {}
        """For a shard, an endpoint whose connection may be ended to withdraw a held put."""
        self._ready: set[Endpoint] = set()
        self.mailbox = Mailbox(self, loop)
        self.fetched: weakref.WeakSet[Lease] = weakref.WeakSet()
        """The leases of loops, which may have messages that the program has not received."""
        self.holdings = Holdings()

    @property
    def loop(self) -> Loop:
        """The loop to which it belongs."""
        return self._loop

    @property
    def is_of_cluster(self) -> bool:
        """Whether the server has named the hosts of a cluster."""
        return bool(self._abilities.hosts)

    @property
    def dataset(self) -> int | None:
        """Identifies the queues of the server that has greeted last."""
        greeting = self._router.greeting
        return greeting.dataset if greeting else None

    def deadline(self, timeout: Timeout) -> Deadline:
        """The deadline of a new call. A call in progress keeps its own."""
        if isinstance(timeout, Deadline):
            return timeout
        return Deadline(timeout, self._settings.timeout)

    def producer(self) -> tuple[int, int]:
        """The producer id, and the number of the first message of its next batch.

        Each batch gets 2^20 numbers, more than it has messages, so threads need no lock.
        """
        return self._producer, next(self._batches) << 20

    def start(self, request: Request[Any], timeout: Timeout, waiter: Waiter) -> None:
        """Sends a request; its answer or error goes to ``waiter`` within the deadline."""
        if self._is_closing and (self.state is State.CLOSED or request.kind not in _SETTLING):
            waiter.set_exception(ClientClosed("the client was closed"))
            return
        ticket = Ticket(request, waiter, self.deadline(timeout).end(request.wait))
        self._endpoint_of(request).submit(ticket)

    def start_apart(self, put: Request[Any], timeout: Timeout, waiter: Waiter) -> None:
        """Like :meth:`start`, for a put that :meth:`withdraw` can take back."""
        if self._is_closing:
            self.start(put, timeout, waiter)
            return
        shard = self._router.shard_of(put.partition)
        self._apart = {at: one for at, one in self._apart.items() if one.is_in_use()}
        if shard not in self._apart:
            endpoint = self._apart[shard] = self._second_endpoint()
            endpoint.link.was_there, endpoint.link.shard = True, shard
        self._apart[shard].submit(Ticket(put, waiter, self.deadline(timeout).end(put.wait)))

    def withdraw(self, put: Request[Any]) -> None:
        """Takes a held put back. That ends its connection, whose other held puts are sent
        again."""
        for endpoint in self._apart.values():
            if any(ticket.request is put for ticket in endpoint.link.flight.values()):
                endpoint.reconnect()

    def lend_or_start(self, put: Request[Any], deadline: Deadline, waiter: Waiter) -> None:
        """Like :meth:`start`, but may answer with a :class:`Loan` instead of sending the put."""
        if self._is_closing:
            self.start(put, deadline, waiter)
            return
        ticket = Ticket(put, waiter, deadline.end(put.wait))
        if loan := self._endpoint_of(put).lend_or_submit(ticket):
            self.loans[put.partition] = loan
            waiter.set_result(loan)

    def recall(self) -> None:
        """Ends all loans, and continues their puts."""
        for endpoint in self.endpoints():
            endpoint.recall()

    def unclaimed(self, request: Request[Any], value: Any) -> None:
        """Handles a reply whose caller was cancelled: its messages return to the queue."""
        endpoint = self._endpoint_of(request)
        endpoint.link.unclaimed(request, value, self._loop.time())
        endpoint.wake()

    def note_departure(self) -> None:
        """Ends the waits in the server whose callers were cancelled."""
        if not self._is_closing:
            for endpoint in self.endpoints():
                endpoint.note_departure()

    def release(self, asked: dict[int, list[Request[Any]]]) -> None:
        """Ends the wait for these takes without a message.

        A take may be submitted later, so this repeats until the caller has removed it.
        """
        self._release(list(asked.values()))
        self.release_late(lambda: list(asked.values()))

    def release_late(self, needless: Callable[[], list[list[Request[Any]]]]) -> None:
        """Like :meth:`release`, for the takes that a function returns, until it returns none.
        Those that the server answers at once have time for that."""

        def release() -> None:
            if self.state is not State.CLOSED and (asked := needless()):
                self._release(asked)
                self.release_late(needless)

        self._loop.call_later(RELEASE_SECONDS, release)

    def _release(self, asked: list[list[Request[Any]]]) -> None:
        for request in (request for takes in asked for request in takes):
            for endpoint in self.endpoints():
                endpoint.link.release(request, [])
        self.note_departure()

    def ask_limits(self, queue: int, known: Limited, timeout: Timeout, waiter: Waiter) -> None:
        """Updates ``known``, and then answers ``waiter``, also after errors."""
        known.asked, deadline = monotonic(), self.deadline(timeout)

        def ended(reply: object) -> None:
            if isinstance(reply, dict):
                known.is_limited = reply["limited"]
            if not waiter.done():
                waiter.set_result(None)

        # A later question replaces this one, so it does not wait for another connection.
        watch = replace(requests.control(queue, "watch", {}), repeat_for=0)
        self.start(watch, min(deadline.left() / 2, ANSWER_SECONDS), Callback(ended, ended))

    def follow_limits(self, queue: int, known: Limited) -> None:
        """Updates ``known`` in the background if it is old."""
        if monotonic() - known.asked >= LIMITS_SECONDS and self.state is State.READY:
            self.ask_limits(queue, known, None, Callback())

    def subscribe(self, subscription: Subscription, deadline: Deadline) -> None:
        """Begins a subscription, which begins again on each new connection."""
        if self._is_closing:
            subscription.set_exception(ClientClosed("the client was closed"))
            return
        ticket = Ticket(subscription.request, subscription)
        if (seconds := deadline.left()) != inf:
            self._loop.call_later(seconds, self._begin_or_end, ticket, subscription)
        self._endpoint_of(subscription.request).submit(ticket)

    def _begin_or_end(self, ticket: Ticket, subscription: Subscription) -> None:
        """Handles the end of the time in which a subscription has to begin."""
        if not subscription.opened.done():
            self._router.holder_of(ticket).link.expire(ticket)
            subscription.closed = True

    def next(self, subscription: Subscription, wait: float, waiter: Waiter) -> None:
        """Passes the next delivery to ``waiter``, or None after ``wait`` seconds."""
        ticket = Ticket(subscription.request, waiter)
        if wait != inf:
            ticket.timer = self._loop.call_later(wait, subscription.give_up, ticket)
        subscription.next(ticket)

    def unsubscribe(
        self, queue: int, subscription: Subscription, ahead: Iterable[Lease] = ()
    ) -> None:
        """Ends a subscription. Its unsettled messages return to the queue at once.

        ``ahead`` has leases with messages that the program has not received.
        """
        subscription.closed = True
        if subscription.id:
            request = requests.unsubscribe(queue, subscription.id)
            forget = partial(self._endpoint_of(request).link.forget, subscription)
            self._return_unread(subscription, ahead, Ticket(request, Callback(forget, forget)))
        subscription.set_exception(ClientClosed("the subscription was closed"))

    def restate(self, queue: int, subscription: Subscription) -> None:
        """Sends the credit of a subscription, if that has changed since its request was made."""
        if subscription.id and (credit := subscription.allowance or subscription.credit):
            self.start(requests.credit(queue, subscription.id, *credit), None, Callback())

    def retire(self, queue: int, subscription: Subscription, ahead: Iterable[Lease] = ()) -> None:
        """Ends a subscription that the program has dropped, once its messages are settled."""
        if subscription.closed or self._is_closing:
            return
        if not subscription.is_in_use():
            self.unsubscribe(queue, subscription, ahead)
            return
        self._return_unread(subscription, ahead)
        self._loop.call_later(RETIRE_SECONDS, self.retire, queue, subscription)

    def _return_unread(
        self, subscription: Subscription, ahead: Iterable[Lease] = (), *then: Ticket
    ) -> None:
        """Stops the pushes, returns the messages that the program has not received without
        counting their delivery, and sends ``then``.

        Pushes can arrive until the server confirms the stop. Later requests of the connection wait
        for that, so that they find the messages in their queue.
        """
        if not subscription.id:
            return
        stop = requests.credit(subscription.queue, subscription.id, 0)
        endpoint = self._endpoint_of(stop)

        def stopped(_: object) -> None:
            unread = settling.unread([*ahead, *subscription.take_back()])
            endpoint.link.submit_first([*(Ticket(one, Callback()) for one in unread), *then])

        def failed(error: Exception) -> None:
            if isinstance(error, DeadlineExceeded) and subscription.id == stop.subscription:
                stopped(error)
            endpoint.note_progress()
            endpoint.wake()

        ticket = Ticket(stop, Callback(stopped, failed), is_fence=True)
        ticket.timer = self._loop.call_later(ANSWER_SECONDS, endpoint.link.expire, ticket)
        endpoint.submit(ticket)

    def hold(self, queue: int, subscription: Subscription, delivery: Delivery) -> Lease:
        """Creates the lease of pushed messages, and extends it while they wait in the client."""
        lease = Lease(queue, delivery, (subscription, subscription.generation))
        self.keep(lease)
        return lease

    def keep(self, lease: Lease) -> None:
        """Extends a lease each time a third of it has passed, until it is settled or lost.

        A lease is not extended after the program has dropped its messages.
        """
        lease.rest()
        if lease.wanted and not lease.lost:
            extend = partial(self._extend, weakref.ref(lease))
            lease.timer = self._loop.call_later(lease.seconds / 3, extend)

    def extend(self, lease: Lease) -> None:
        """Extends a lease to its full time, and keeps extending it if necessary."""

        def extended(_: object) -> None:
            lease.began = monotonic()
            self.keep(lease)

        def failed(error: Exception) -> None:
            if isinstance(error, ClientClosed):
                lease.rest()
            elif isinstance(error, NoSuchLease | NoSuchQueue):
                lease.end()
                # An extension also fails if it was sent just after the last acknowledgement.
                if lease.open:
                    log.warning("a lease ended before its messages were settled: %s", error)
            else:
                self.keep(lease)

        request = requests.extend(lease.queue, lease.id, lease.seconds)
        self.start(request, lease.seconds, Callback(extended, failed))

    def watch(self, watcher: Callable[[State], None]) -> Callable[[], None]:
        """Calls ``watcher`` with each new state, until the function that comes back is called."""
        self.watchers.append(watcher)
        return partial(self.watchers.remove, watcher)

    def endpoints(self) -> set[Endpoint]:
        """The endpoints of the shards."""
        return self._router.endpoints()

    def at_part(self, request: Request[Any], queue: int, part: int) -> None:
        """Directs a new request to the shard of a part of its queue."""
        if part and (greeting := self._router.greeting):
            request.partition = (partition_of_id(queue) + part) % len(greeting.partitions)

    def partition_of(self, name: str) -> int | None:
        """The partition of queues with this name; None before the server's first greeting."""
        greeting = self._router.greeting
        return partition_of_name(name, len(greeting.partitions)) if greeting else None

    async def close(self, timeout: float) -> None:
        """Takes no more requests, waits for the answers of those that are there, and ends."""
        if self.state is State.CLOSED:
            return
        self.mailbox.close()  # it withdraws its calls
        self._is_closing = True
        self.recall()
        self._router.close()
        self._enter(State.DRAINING)
        endpoints = self.endpoints() | set(self._apart.values())
        for request in settling.unread(lease for lease in self.fetched if not lease.lost):
            self.start(request, inf, Callback())
        for endpoint in endpoints:
            for push in endpoint.link.pushes.values():
                if not push.closed and not isinstance(push, Answers):
                    self._return_unread(push)
            endpoint.link.close()
        end = monotonic() + timeout
        # The first endpoint ends last, since it gets the requests of a shortcut that breaks.
        for group in (endpoints - {self._router.first}, {self._router.first}):
            for stop in [self._scope.create_task(endpoint.stop()) for endpoint in group]:
                await first_of(self._loop, [stop], end - monotonic())
                stop.cancel()
        for endpoint in endpoints:
            endpoint.link.abort()
            endpoint.abort()
        self._enter(State.CLOSED)
        await self._scope.end()

    def succeed(self, old: Engine) -> None:
        """Takes the place of an engine whose event loop was closed, and ends its connections."""
        self.losses, self.watchers = old.losses + 1, old.watchers
        if old._is_closing:
            self._is_closing, self.state = True, State.CLOSED
        for endpoint in (*old.endpoints(), *old._apart.values()):
            endpoint.forsake()

    def _second_endpoint(self) -> Endpoint:
        """An endpoint with the addresses of the first one, which the router does not know."""
        addresses = self._router.first.addresses[:]
        return Endpoint(self._settings, self._scope, addresses, lambda: None, self._abilities)

    def _changed(self) -> None:
        """An endpoint has connected, or lost its connection."""
        endpoints = self.endpoints()
        ready = {endpoint for endpoint in endpoints if endpoint.link.greeting}
        self.losses += len(self._ready - ready)
        self._ready = ready
        if self._is_closing:
            return
        if ready:
            self._enter(State.READY)
        elif any(endpoint.is_connecting or endpoint.link.is_wanted() for endpoint in endpoints):
            self._enter(State.CONNECTING)
        else:
            self._enter(State.IDLE)

    def _enter(self, state: State) -> None:
        if state is not self.state:
            self.state = state
            for watcher in list(self.watchers):
                try:
                    watcher(state)
                except Exception:  # ours must go on, whatever theirs does
                    log.exception("a watcher of the client's state failed")

    def _extend(self, reference: weakref.ref[Lease]) -> None:
        lease = reference()
        if lease is None or not lease.wanted or lease.lost:
            return
        self.extend(lease)
