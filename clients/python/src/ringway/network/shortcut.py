"""A further connection, which leads directly to one shard. The router owns it."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress

from ringway.core.link import Abilities
from ringway.core.replies import Greeting
from ringway.core.waits import Loop
from ringway.errors import ConnectionLost
from ringway.network.endpoint import IDLE, Endpoint
from ringway.network.settings import Settings

GIVEN_SECONDS = 0.25
"""How long requests may wait for a first attempt at an address that the program gave."""
NAMED_SECONDS = 0.1
"""How long the start of a subscription may wait for one at an address that the server has named.
A subscription stays on the connection on which it begins. No other request waits."""
RETRY_SECONDS, RETRY_SECONDS_MAX = 1, 30
"""The pause after a failed attempt, and the limit of its doubling."""
SILENCE_MS = 10_000
"""How long the peer's kernel may leave data unacknowledged. Unlike the reply to a ping, that
acknowledgement does not wait for a slow disk."""


class Shortcut(Endpoint):
    """Connects only when it is told to. ``broken`` is called when a connection has failed, and
    ``changed`` then has to take the requests away that were left."""

    def __init__(
        self,
        settings: Settings,
        loop: Loop,
        shard: int,
        changed: Callable[[], None],
        broken: Callable[[Shortcut], None],
        abilities: Abilities,
    ) -> None:
        super().__init__(settings, loop, [], changed, abilities)
        self.link.shard, self.link.was_there = shard, True
        self.is_ready = False
        """Whether it is connected to its shard of the right server."""
        self.is_awaited = False
        """Whether a first attempt has begun just now, so that it is worth waiting for."""
        self.is_given = False
        """Whether that attempt goes to an address that the program gave."""
        self._has_rivals = False
        self._shard = shard
        self._broken = broken
        self._pause: float = 0
        self._retry_at: float = 0

    def connect(self, first: Greeting, peer: str) -> None:
        """Begins an attempt if one is due. The first connection has got ``first`` at ``peer``."""
        now = self._loop.time()
        if self._task or now < self._retry_at:
            return
        self.addresses = first.ways_to(self._shard, peer)
        self.link.first, self.link.used = first, now
        self.is_given = self.addresses[:1] == [peer] and peer in self._hosts
        self.is_awaited = not self._pause
        self._start()

    def end_if_outdated(self, first: Greeting) -> None:
        """Compares the connection with a later greeting of the first endpoint."""
        self.recall()
        if own := self.link.greeting:
            is_useless = own.layout != first.layout and self.link.is_idle()
            if is_useless or not own.is_of_server(first):
                self._end(ConnectionLost("another server has taken its place"))

    def _connect_if_wanted(self) -> None:
        if self.link.waiting:
            self._loop.call_soon(self._changed)

    async def _serve(self) -> None:
        """One attempt, and the life of its connection."""
        patience = GIVEN_SECONDS if self.is_given else NAMED_SECONDS
        timer = self._loop.call_later(patience, self._end_wait)
        try:
            if not self._adopt_connection():
                await self._reach_shard()
        finally:
            timer.cancel()
        self.is_awaited, has_worked = False, False
        if self._connection:
            self._limit_silence()
            self.is_ready, began = True, self._loop.time()
            self._changed()
            error = await self._until_it_ends(self._connection)
            self._connection = None
            self.link.lost(error, self._loop.time())
            self.is_ready = False
            has_worked = error is IDLE or self._loop.time() - began >= RETRY_SECONDS
            if error is not IDLE:
                self._broken(self)
        longer = min(max(2 * self._pause, RETRY_SECONDS), RETRY_SECONDS_MAX)
        self._pause = 0 if has_worked else longer
        self._retry_at = self._loop.time() + self._pause
        self._task = None
        self._changed()
        self.note_progress()

    async def _reach_shard(self) -> None:
        for address in list(self.addresses):
            if (error := await self._try([address], may_choose=False)) is None:
                return
            self.link.lost(error, self._loop.time())
            self._end_wait()

    def _limit_silence(self) -> None:
        """Only Linux has the option. Elsewhere the heartbeat ends a silent connection."""
        if self._connection and (transport := self._connection.transport):
            with suppress(AttributeError, OSError):
                connected = transport.get_extra_info("socket")
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_MS)

    def _end_wait(self) -> None:
        if self.is_awaited:
            self.is_awaited = False
            self._changed()
