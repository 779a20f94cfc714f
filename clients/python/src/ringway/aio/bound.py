"""The bindings that a client has made, which it restores before it publishes.

Other requests name their queue, and so notice that a restart has lost it. A publish names none: it
would succeed, and reach no queue.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ringway.aio.carrier import Carrier
from ringway.core.deadline import Deadline
from ringway.core.replies import Published
from ringway.core.requests import Request
from ringway.errors import ConnectionLost, Draining, Fate, Forbidden, NoSuchQueue, RingwayError

if TYPE_CHECKING:
    from ringway.aio.queue import Queue

log = logging.getLogger("ringway")


class Bound:
    """Keeps the queues that have bindings, also if the program drops them."""

    def __init__(self, carrier: Carrier) -> None:
        self._carrier = carrier
        self._queues: dict[tuple[str, str], Queue] = {}
        """By the name of the queue and the pattern."""
        self._missing: set[Queue] = set()
        """Lost queues that the client had only opened. Another program has to declare them."""
        self._losses = 0
        """The connections that had ended when all queues were last confirmed."""

    def add(self, queue: Queue, pattern: str) -> None:
        """Notes a binding."""
        self._queues[queue.name, pattern] = queue

    def remove(self, name: str, pattern: str | None = None) -> None:
        """Forgets one binding of a queue, or all."""
        for key in [(name, pattern)] if pattern is not None else list(self._queues):
            if key[0] == name and (queue := self._queues.pop(key, None)):
                queue.remember("binding", key[1], None)

    def drop(self, queue: Queue) -> None:
        """Forgets the bindings that were made through one object."""
        for key, known in list(self._queues.items()):
            if known is queue:
                self._queues.pop(key, None)

    def rename(self, old: str, new: str) -> None:
        """Follows a queue to its new name."""
        for name, pattern in list(self._queues):
            if name == old and (queue := self._queues.pop((name, pattern), None)):
                self._queues[new, pattern] = queue

    async def publish(self, request: Request[Published], deadline: Deadline) -> Published:
        """Sends a publish to a server that has the bindings."""
        engine = self._carrier.engine
        while True:
            losses = engine.losses
            if losses != self._losses or self._missing:
                await self._restore(deadline, Fate.NOT_SENT)
            published = await self._carrier.call(request, deadline)
            if losses == engine.losses or not self._queues:
                return published
            # The request may have waited for a connection, and so reached a restarted server.
            if published.matched:
                if await self._restore(deadline, Fate.UNKNOWN):
                    raise ConnectionLost("a bound queue was lost in a restart during the publish")
                return published

    async def _restore(self, deadline: Deadline, fate: Fate) -> bool:
        """Confirms or restores each queue, and returns whether one had been lost. ``fate`` is that
        of the publish, for an error."""
        losses, was_lost, missing = self._carrier.engine.losses, False, set()
        queues = set(list(self._queues.values()))
        for queue in queues if losses != self._losses else queues & self._missing:
            before = queue.known_id()
            try:
                was_lost |= await queue.confirm(deadline) != before
            except (NoSuchQueue, Forbidden) as error:
                if isinstance(error, NoSuchQueue) and queue.known_id():  # it was deleted
                    self.remove(queue.name)
                    continue
                if queue not in self._missing:
                    log.warning("%s gets no published messages: %s", queue.name, error)
                missing.add(queue)
            except Draining:
                continue  # its Raft group is absent, and the cluster refuses what it would miss
            except RingwayError as error:
                error.fate = fate
                raise
        self._losses, self._missing = losses, missing
        return was_lost
