"""Chooses the connection for each request. It belongs to the loop of the engine.

Any connection serves any queue. The first endpoint has the program's address, and takes each
request that has no better way. A shortcut to a shard saves the server a handoff, and gets requests
only while it is connected.

Only requests on one connection keep their order. So each partition has one endpoint at a time, and
its unsent requests move to another one together, after the replies to those that were sent.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from ringway.core.codes import Kind
from ringway.core.link import Abilities
from ringway.core.replies import Greeting
from ringway.core.requests import Request
from ringway.core.ticket import Ticket
from ringway.core.waits import Loop
from ringway.network.endpoint import Endpoint
from ringway.network.settings import Settings, hosts_of
from ringway.network.shortcut import Shortcut

log = logging.getLogger("ringway")


class Router:
    """``changed`` is called when an endpoint has connected, or lost its connection."""

    def __init__(
        self, settings: Settings, loop: Loop, abilities: Abilities, changed: Callable[[], None]
    ) -> None:
        hosts = hosts_of(settings.address)
        self.first = Endpoint(settings, loop, hosts, self._note_change, abilities)
        self.greeting: Greeting | None = None
        """The latest greeting of the first endpoint. It stays valid without a connection."""
        self._settings = settings
        self._loop = loop
        self._abilities = abilities
        self._changed = changed
        self._is_closing = False
        self._shortcuts: dict[int, Shortcut] = {}
        """By the number of the shard. Each is made when a queue of its shard is used."""
        self._ways: dict[int | None, Endpoint] = {}
        """The endpoint that has the requests of a partition; the first one if there is no entry."""
        self._settled: dict[int, Endpoint] = {}
        """Those of ``_ways`` that cannot improve until a connection changes."""

    def endpoints(self) -> set[Endpoint]:
        """The first endpoint and the shortcuts."""
        return {self.first, *self._shortcuts.values()}

    def endpoint_of(self, request: Request[Any]) -> Endpoint:
        """The endpoint that is to get a new request. This may begin to connect to its shard."""
        if request.subscription:
            # The server accepts these only on the connection that has the subscription.
            for endpoint in self.endpoints():
                if endpoint.link.has(request.subscription):
                    return endpoint
        if (partition := request.partition) is None:
            return self.first
        if settled := self._settled.get(partition):
            return settled
        way = self._ways.get(partition, self.first)
        return way if partition in way.link.paused else self._arrange(partition)

    def holder_of(self, ticket: Ticket) -> Endpoint:
        """The endpoint that has a request now."""
        return next((it for it in self.endpoints() if it.link.holds(ticket)), self.first)

    def shard_of(self, partition: int | None) -> int | None:
        """The shard that runs a partition. An id from before a restart may have one that does not
        exist any more."""
        partitions = self.greeting.partitions if self.greeting else ()
        return None if partition is None or partition >= len(partitions) else partitions[partition]

    def close(self) -> None:
        """Makes no more shortcuts. Those that are connected complete their requests."""
        self._is_closing = True
        self._reclaim()
        self._drop_unconnected()
        self._arrange_all()

    def _note_change(self) -> None:
        self._reclaim()
        greeting = self.first.link.greeting
        if greeting and greeting is not self.greeting:
            self._greeted(greeting)
        self._arrange_all()
        self._changed()

    def _greeted(self, greeting: Greeting) -> None:
        """After a restart or a failover the server may have other shards, and other addresses may
        work. So earlier failures of shortcuts do not count."""
        before, self.greeting = self.greeting and self.greeting.dataset, greeting
        if before and before != greeting.dataset:
            log.warning(
                "another server answers at %s, or the server has restarted without its data",
                self.first.peer,
            )
        self.first.link.shard = greeting.shard
        self._drop_unconnected()
        for shortcut in self._shortcuts.values():
            shortcut.end_if_outdated(greeting)

    def _drop_unconnected(self) -> None:
        for shard, shortcut in list(self._shortcuts.items()):
            if not shortcut.is_ready:
                self._shortcuts.pop(shard).abort()

    def _note_loss(self, shortcut: Shortcut) -> None:
        """The cause may concern further connections, which have not noticed it yet. A put that was
        sent there would fail with an unknown result."""
        if silent := shortcut.deserted:
            for endpoint in self.endpoints():
                endpoint.leave_host(silent)
        if self.first.link.greeting and not self._is_closing:
            self.first.link.verify()
            self.first.wake()

    def _reclaim(self) -> None:
        """Takes partitions and requests away from shortcuts that have no connection."""
        unconnected = [it for it in self._shortcuts.values() if not it.is_ready]
        self._settled.clear()
        self._ways = {at: way for at, way in self._ways.items() if way not in unconnected}
        for shortcut in unconnected:
            for ticket in shortcut.link.hand_over():
                self._ways.get(ticket.request.partition, self.first).take_over(ticket)

    def _arrange_all(self) -> None:
        """Finds the endpoint for all unsent requests again."""
        self.first.recall()  # the puts on a lent connection would not come here
        for endpoint in self.endpoints():
            link = endpoint.link
            for partition in {*link.paused, *(it.request.partition for it in link.waiting)}:
                if partition is not None:
                    self._arrange(partition)

    def _arrange(self, partition: int) -> Endpoint:
        """Brings a partition as close to its shard as the order of its requests allows. Returns
        the endpoint for its next request."""
        way = self._ways.get(partition, self.first)
        way.resume(partition)
        if self._is_closing:
            return way
        shortcut = self._shortcut_to(self.shard_of(partition))
        best = shortcut if shortcut and shortcut.is_ready else self.first
        if way is best and shortcut in (None, best):
            self._settled[partition] = way
            return way
        if way is not best:
            way.recall()
        if way.link.is_tied(partition):
            return way
        if way is not best:
            if way.link.expects_reply(partition):
                way.link.paused[partition] = None
                return way
            self._ways[partition] = best
            for ticket in way.link.hand_over(partition):
                best.take_over(ticket)
        if shortcut and not shortcut.is_ready and self.first.link.greeting:
            shortcut.connect(self.first.link.greeting, self.first.peer)
            if shortcut.is_awaited:
                best.link.paused[partition] = None if shortcut.is_given else Kind.SUBSCRIBE
        return best

    def _shortcut_to(self, shard: int | None) -> Shortcut | None:
        """None if no connection can be closer to the shard than the first one."""
        if shard is None or self.greeting is None:
            return None
        shortcut = self._shortcuts.get(shard)
        if shortcut and shortcut.is_ready:
            return shortcut
        if not self.greeting.ways_to(shard, self.first.peer):
            return None
        if shortcut is None:
            reports = self._note_change, self._note_loss
            shortcut = Shortcut(self._settings, self._loop, shard, *reports, self._abilities)
            self._shortcuts[shard] = shortcut
        return shortcut
