"""The common part of queues and consumer groups: taking and settling messages."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, TypeVar

from ringway.aio.carrier import Carrier
from ringway.aio.consumer import Consumer
from ringway.aio.intake import Intake
from ringway.aio.message import Message, give_back, settle_all
from ringway.aio.pushed import Pushed
from ringway.core import arguments, requests
from ringway.core.arguments import Seconds, switch
from ringway.core.deadline import Timeout
from ringway.core.lease import Lease
from ringway.core.replies import Browsed, Delivery, Description, Page, Settled, State
from ringway.core.requests import Request
from ringway.core.routing import part_to_take_from
from ringway.errors import NoSuchLease, TooManyWaits

if TYPE_CHECKING:
    from ringway.pool.settings import Handler, Stop

T = TypeVar("T")
TAKE_MESSAGES_MAX = 4096
"""Most messages of one take."""
POLL_SECONDS = 0.1
"""The time between two attempts of a take that has no room to wait in the server."""


class Source:
    """The base class of queues and groups. A queue is the source of its group ``default``."""

    def __init__(self, carrier: Carrier, name: str) -> None:
        self.name = name
        self._carrier = carrier
        self.number = 0
        self._part = 0, 0
        """The part of a spread queue that has delivered last. The next take goes there."""
        self._unclaimed: deque[Message] = deque()

    async def ask(self, make: Callable[[int], Request[T]], timeout: Timeout = None) -> T:
        """Sends the request that ``make`` builds from the id of the queue."""
        raise NotImplementedError

    async def confirm(self, timeout: Timeout = None) -> int:
        """The current id of the queue, after restoring it if necessary."""
        return (await self.confirm_parts(timeout))[0]

    async def confirm_parts(self, timeout: Timeout = None) -> tuple[int, int]:
        """Like :meth:`confirm`, and also returns the number of the queue's parts."""
        return await self.ask(_found, timeout)

    async def describe_once(self, timeout: Timeout = None) -> Description:
        """The description of the queue, which is requested once."""
        raise NotImplementedError

    async def opened_anew(self, timeout: Timeout = None) -> Source:
        """The source that has this name now. It is not created."""
        raise NotImplementedError

    async def take(
        self,
        count: int = 1,
        *,
        wait: Seconds = 0,
        lease: Seconds = 0,
        acknowledged: bool = False,
        timeout: Seconds | None = None,
    ) -> list[Message]:
        """Takes up to ``count`` messages, and waits up to ``wait`` seconds for the first one.

        Settle them within ``lease`` seconds, by default the queue's lease time. With
        ``acknowledged`` they are acknowledged when they are sent, and lost if the connection breaks
        then. If the call is cancelled, late messages return to the queue, or with ``acknowledged``
        are kept for the next such call.
        """
        acknowledged = switch(acknowledged, "acknowledged")
        if acknowledged and self._unclaimed:
            kept: list[Message] = []
            with suppress(IndexError):  # other threads do this, too
                while len(kept) < count:
                    kept.append(self._unclaimed.popleft())
            return kept

        def make(queue: int) -> Request[list[Message]]:
            return self.taking(queue, count, left, lease, acknowledged)

        began, left = monotonic(), wait
        while True:
            try:
                return await self.ask(make, timeout)
            except NoSuchLease:  # The queue was spread further during the wait.
                pass
            except TooManyWaits:  # Other callers have reserved all the room of this connection.
                pause, left = min(arguments.seconds(left, "wait"), POLL_SECONDS), 0
                if messages := await self.ask(make, timeout):
                    return messages
                await self._carrier.sleep(pause)
            left = max(arguments.seconds(wait, "wait") - (monotonic() - began), 0)

    def taking(
        self, queue: int, count: int, wait: Seconds, lease: Seconds = 0, acknowledged: bool = False
    ) -> Request[list[Message]]:
        """The request of a take."""
        # A single message is delivered whatever its size, so it needs no limit in bytes.
        bytes_max = 1 if count == 1 else 0
        request = requests.take(queue, count, wait, lease, self.number, bytes_max, acknowledged)
        self._carrier.engine.at_part(request, queue, self._part[0])
        unclaimed = self._unclaimed.extend if acknowledged else give_back
        return request.then(partial(self.messages, queue), unclaimed)

    def messages(self, queue: int, delivery: Delivery, lease: Lease | None = None) -> list[Message]:
        """The messages of a delivery."""
        lease = lease or Lease(queue, delivery)
        if delivery.messages:
            self._part = part_to_take_from(self._part, delivery.messages[0].sequence)
        carrier, numbered = self._carrier.pinned(), enumerate(delivery.messages)
        return [Message(carrier, lease, at, delivered) for at, delivered in numbered]

    def queue_name(self) -> str:
        """The name of its queue, also if it is a group."""
        return self.name

    def consume(
        self,
        *,
        prefetch: int = 1,
        lease: Seconds = 0,
        idle: Seconds | None = None,
    ) -> Consumer:
        """An iterator over messages, for the loop of a worker.

        Settle each message in the body of the loop, usually by ``async with message:``. Its lease
        is extended meanwhile. If the loop asks for the next message before that, the unsettled one
        becomes a dead letter, and :class:`ringway.Unsettled` is raised. :meth:`work` runs jobs in
        parallel.

        ``prefetch`` is the number of messages to fetch in advance. The loop ends after ``idle``
        seconds without a message, and raises if there is no server then. Without ``idle`` it waits
        without limit, also for a server. Nothing is fetched in advance from a queue with limits.
        """
        ahead = arguments.whole(prefetch, "prefetch", TAKE_MESSAGES_MAX, 1)
        leased = arguments.seconds(lease, "lease")
        willing = inf if idle is None else arguments.forever(idle, "idle")
        return Consumer(Intake(self, self._carrier.pinned(), ahead, leased, willing))

    async def work(
        self,
        handle: Handler,
        concurrency: int = 1,
        *,
        attempts: int | None = None,
        timeout: Seconds | str | None = None,
        drain: Seconds | str = 30,
        stop: Stop | None = None,
        idle: Seconds | str | None = None,
        move_sessions: bool = False,
    ) -> None:
        """Calls ``handle`` with a :class:`ringway.Job` for each message, ``concurrency`` at a time.

        A plain function runs in threads, and an async one in an event loop. Its result and its
        exceptions mean the same as in ``ringway work``. ``attempts`` limits the attempts of a job,
        and ``timeout`` the time of each; a job's own limits come first. A ``deliveries_max`` that
        was set for the queue is a ceiling.

        When the event ``stop`` is set, or without one at SIGTERM or SIGINT, no more jobs begin.
        This returns when the running ones have ended. After ``drain`` seconds they are cancelled.
        It also returns after ``idle`` seconds without a job, and raises if it has no queue then.
        With ``move_sessions``, a session goes to another pool when this one is busy for a second.
        """
        # Most programs need neither the pool nor asyncio, which it imports.
        from ringway.aio.working import Working
        from ringway.pool.settings import Settings

        settings = Settings(concurrency, attempts, timeout, drain, stop, idle, move_sessions)
        await Working(self, self._carrier.pinned(), handle, settings).run()

    async def subscribe(
        self,
        credit: int = 10,
        *,
        bytes_max: int = 0,
        batch_max: int = 0,
        lease: Seconds = 0,
        rate: int = 0,
    ) -> Pushed:
        """Subscribes to messages, which the server then pushes. At most ``credit`` are unsettled at
        a time.

        Each message has to be settled. ``rate`` is the largest number of messages a second. A
        queue with limits pushes only as many messages as the program works on or waits for.
        """
        pushed = Pushed(self, self._carrier.pinned(), (credit, bytes_max, batch_max, lease, rate))
        await pushed.begin()
        return pushed

    async def browse(self, state: State = "ready") -> AsyncIterator[Browsed]:
        """The messages in this state, without taking them."""
        cursor, is_more = 0, True
        while is_more:
            page = await self.ask(partial(self._page, state, cursor))
            for message in page.entries:
                yield message
            cursor, is_more = page.cursor, page.cursor != 0

    async def ack(self, messages: Iterable[Message]) -> Settled:
        """Acknowledges messages with one request for each lease.

        :class:`ringway.LeaseLost` if :meth:`Message.ack` would raise that for any of them. The
        other messages are still acknowledged, and the error's ``settled`` has the counts.
        """
        return await settle_all(self._carrier, messages, "ack", requests.ack)

    async def nack(self, messages: Iterable[Message], delay: Seconds | None = None) -> Settled:
        """Returns messages to the queue. It sends requests and raises as :meth:`ack` does."""
        how = partial(requests.nack, delay=delay)
        return await settle_all(self._carrier, messages, "nack", how)

    async def reject(self, messages: Iterable[Message]) -> Settled:
        """Makes messages dead letters. It sends requests and raises as :meth:`ack` does."""
        return await settle_all(self._carrier, messages, "reject", requests.reject)

    def _page(self, state: State, cursor: int, queue: int) -> Request[Page[Browsed]]:
        return requests.browse(queue, self.number, state, cursor)


def _found(queue: int) -> Request[tuple[int, int]]:
    return requests.describe(queue).then(lambda description: (queue, description.parts))
