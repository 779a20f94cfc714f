"""A delivered message, and the requests that settle it."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import groupby
from math import inf
from time import monotonic
from traceback import format_exception, format_exception_only
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import ref

from ringway.aio.absence import Absence
from ringway.aio.carrier import Carrier
from ringway.core import arguments, held, requests, settling
from ringway.core.answers import REPLY_TO
from ringway.core.arguments import Seconds, Text, switch
from ringway.core.deadline import Timeout
from ringway.core.lease import Lease, Way
from ringway.core.records import PAYLOAD_BYTES_MAX, NewMessage
from ringway.core.replies import Delivered, Delivery, Settled, Transferred
from ringway.core.requests import Request
from ringway.core.ticket import Callback
from ringway.errors import (
    Draining,
    Fate,
    InvalidArgument,
    LeaseGone,
    LeaseLost,
    NoSuchLease,
    NoSuchQueue,
    QueueGone,
    ResultLate,
    RingwayError,
    Stale,
    TooLarge,
)

if TYPE_CHECKING:
    from ringway.aio.intake import Intake
    from ringway.aio.queue import Queue

T = TypeVar("T")
How = Callable[[int, int, Iterable[int]], Request[Settled]]
"""Makes the request for a queue, a lease and positions."""
log = logging.getLogger("ringway")
ERROR_CHARACTERS_MAX = 16_000
"""How much of an error and of its traceback is sent. The server keeps less."""
_FULFILLED: dict[Way, tuple[Way, ...]] = {
    "ack": ("ack", "result"),
    "result": (),
    "nack": ("ack", "result", "nack", "reject", "fail"),
    "reject": ("ack", "result", "reject"),
    "fail": ("fail",),
}
"""For each way to settle a message, the earlier ways after which it does nothing and succeeds."""
_SETTLED: dict[Way, str] = {
    "ack": "acknowledged",
    "result": "acknowledged with a result",
    "nack": "returned to the queue",
    "reject": "rejected",
    "fail": "reported as failed",
    "move": "moved to a lease of its own",
}


class Message:
    """A leased message. Settle it before the lease ends, or it is delivered again.

    ``async with message:`` calls :meth:`ack` at the end of its block, or :meth:`fail` with the
    exception that leaves the block. It does neither if the block has settled the message. In a
    loop with ``prefetch``, the block may end before the server has answered the acknowledgement.
    The loop then raises its error.
    """

    __slots__ = (
        "__weakref__",
        "_carrier",
        "_namesakes",
        "_position",
        "_record",
        "deliveries",
        "intake",
        "is_ahead",
        "is_blocked",
        "lease",
        "sequence",
    )

    def __init__(self, carrier: Carrier, lease: Lease, position: int, delivered: Delivered) -> None:
        self._carrier = carrier
        self._position = position
        self._record = delivered.record
        self.lease = lease
        self.sequence = delivered.sequence
        """The number of the message in its queue."""
        self.deliveries = delivered.deliveries
        """How often it was delivered, this time included."""
        self.is_blocked = False
        """Whether a Raft group without a majority has refused its result."""
        self.intake: ref[Intake] | None = None
        """That of the ``for`` loop which has handed it out."""
        self.is_ahead = False
        """Whether a loop has fetched it, and has not handed it out yet."""
        if self._record.headers or self._record.dedup_id:
            self._namesakes = [carrier.engine.holdings.add(self, id) for id in self._record.ids()]

    def __repr__(self) -> str:
        return f"<Message {self.sequence}, delivery {self.deliveries}, {self.size} bytes>"

    async def __aenter__(self) -> Message:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if self.settled:
            return
        if error is None and self.lease.may_be_acknowledged(self._position):
            if self.intake and (intake := self.intake()):
                if intake.ack_ahead(self):
                    return
                await intake.ack_and_fetch(self)
            if not self.settled:
                await self.ack()
        elif isinstance(error, Exception) and not self.is_blocked:
            try:
                await self.fail(error)
            except RingwayError as refusal:  # It must not hide the error of the work.
                self.leave()
                _log_failure(refusal)
        else:  # The block was interrupted, or has caught the error of another way to settle it.
            with suppress(RingwayError):
                self.give_back()

    @property
    def payload(self) -> bytes:
        """The payload. :class:`TooLarge` if it has more than 64 KiB; use :meth:`read` then."""
        if self._record.blob:
            raise TooLarge(f"this message has {self.size} bytes: use read() or chunks()")
        return self._record.payload

    @property
    def size(self) -> int:
        """The length of the payload in bytes."""
        return self._record.blob.length if self._record.blob else len(self._record.payload)

    @property
    def key(self) -> bytes | None:
        """The key. Messages with one key are delivered in order, one at a time."""
        return self._record.key

    @property
    def id(self) -> str | None:
        """The id that its producer or a queue that tracks jobs has given it."""
        return self._record.id

    @property
    def tenant(self) -> str | None:
        """The tenant to which it belongs."""
        return self._record.tenant

    @property
    def priority(self) -> int:
        """The priority from 0 to 7; 7 is delivered first."""
        return self._record.priority

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers; the last value of a repeated name. A message of SQS over 64 KiB has its
        longest ones only after :meth:`read`."""
        return dict(self._record.headers)

    @property
    def settled(self) -> bool:
        """Whether the message was settled or had no lease."""
        return self._position not in self.lease.open

    @property
    def lost(self) -> bool:
        """Whether its lease is known to have ended before it was settled."""
        return not self.settled and (self.lease.lost or self._position in self.lease.missed)

    @property
    def was_tried(self) -> bool:
        """Whether the program has tried to settle it."""
        return self.lease.was_tried(self._position)

    async def read(self) -> bytes:
        """The whole payload, of any size."""
        return b"".join([chunk async for chunk in self.chunks()])

    async def chunks(self) -> AsyncIterator[bytes]:
        """The payload in chunks of up to 64 KiB, each of which is fetched when it is needed."""
        blob, offset = self._record.blob, 0
        if blob is None:
            yield self._record.payload
            return
        trailer = b""
        while len(trailer) < self._record.trailer:
            trailer += await self._download(blob.id, blob.length + len(trailer), PAYLOAD_BYTES_MAX)
        if trailer:
            self._record.add_trailer(trailer)
        while offset < blob.length:
            chunk = await self._download(blob.id, offset, blob.length - offset)
            offset += len(chunk)
            yield chunk

    async def _download(self, blob: int, offset: int, size: int) -> bytes:
        request = requests.download(self.lease.queue, blob, offset, min(size, PAYLOAD_BYTES_MAX))
        return await self._carrier.call(request)

    async def ack(self) -> None:
        """Acknowledges the message. Can be repeated.

        :class:`LeaseLost`, at each attempt, if its lease had ended or it was returned or rejected.
        """
        await self._settle("ack", requests.ack)

    async def nack(self, delay: Seconds | None = None) -> None:
        """Returns it to the queue, to be delivered after ``delay`` seconds or the queue's
        back-off."""
        await self._settle("nack", partial(requests.nack, delay=delay))

    async def reject(self) -> None:
        """Makes it a dead letter at once."""
        await self._settle("reject", requests.reject)

    async def release(self) -> None:
        """Returns it to the queue at once, because its work has not begun. The delivery does not
        count."""
        await self._settle("nack", not_begun)

    async def postpone(self, delay: Seconds | str) -> None:
        """Returns it to the queue, to be delivered after ``delay``. The delivery does not count."""

        def how(queue: int, lease: int, _: Iterable[int]) -> Request[Settled]:
            delay_ms = arguments.milliseconds(delay, "delay", arguments.U32)
            return requests.postpone(queue, lease, self._position, delay_ms)

        await self._settle("nack", how)

    async def fail(
        self, error: str | BaseException, *, delay: Seconds | None = None, retry: bool = True
    ) -> None:
        """Reports that its work has failed.

        It is delivered again after ``delay`` seconds, or after the queue's back-off, or without one
        after a pause that grows from a second. After its last delivery, or without ``retry``, it
        becomes a dead letter with the error, and its caller or workflow gets the error.
        """
        self.lease.intend({self._position}, "fail")
        retry = switch(retry, "retry")
        if delay is not None and not retry:
            raise InvalidArgument("there is a delay, and no retry: pass one of them")
        text, traceback = _described(error)

        def how(queue: int, lease: int, _: Iterable[int]) -> Request[Settled]:
            return requests.failed(queue, lease, self._position, text, traceback, delay, retry)

        await self._settle("fail", how)

    async def progress(self, payload: Text) -> None:
        """Sends a message about the progress to the caller, if it has one. The lease is not
        extended. :class:`LeaseLost` if it has ended."""
        text = arguments.payload(payload)
        if not self.settled:
            request = requests.progress(self.lease.queue, self.lease.id, self._position, text)
            if not (await self._ask(request)).late:
                return
            self.lease.miss({self._position})
        raise self._late(LeaseLost)

    async def extend(self, seconds: Seconds = 0) -> float:
        """Extends the lease to so many seconds from now; 0 for the queue's time. Returns the new
        time."""
        began = monotonic()
        try:
            left, _ = await self._ask(requests.extend(self.lease.queue, self.lease.id, seconds))
        except NoSuchLease as error:
            self.lease.end()
            raise LeaseGone(str(error)) from error
        self.lease.began, self.lease.seconds = began, left
        return left

    async def extend_one(self, seconds: Seconds = 0) -> Message:
        """Moves this message of a take to its own lease, which lasts so many seconds; 0 for the
        queue's time. Settle the returned message. The rest of the delivery keeps its time."""
        lease, positions = self.lease, {self._position}
        lease_ms = arguments.milliseconds(seconds, "seconds")
        if self.settled:
            raise self._late(LeaseLost)
        ask = {"extend_one": {"lease": lease.id, "index": self._position, "lease_ms": lease_ms}}
        try:
            own = await self._ask(requests.control(lease.queue, "queue", ask))
        except NoSuchLease as error:
            lease.miss(positions)
            raise LeaseGone(str(error)) from error
        lease.attempt(positions, "move")
        lease.answered(positions, "move", Settled(1, 0, 0))
        one = Delivered(self.sequence, self.deliveries, self._record)
        delivery = Delivery(own["lease"], own["lease_ms"] / 1000, 0, [one])
        return Message(self._carrier, Lease(lease.queue, delivery), 0, one)

    async def transfer(self, to: Queue, *results: Text | NewMessage) -> Transferred:
        """Acknowledges it and puts its results, atomically if one shard holds both queues.

        :class:`ringway.Stale`, which is a :class:`LeaseLost` too, if the lease has ended. Nothing
        was put then, unless the error's ``fate`` is unknown.
        """
        # Also an attempt that fails early keeps ``with`` from acknowledging the message.
        self.lease.intend({self._position}, "result")
        if not hasattr(to, "put_records"):
            raise InvalidArgument(f"to is {to!r}: pass a queue, as client.open(name) returns it")
        records = [as_message(result).record() for result in results]
        if self.settled or self._position in self.lease.missed:
            raise self._late(ResultLate)
        records = self._carrier.engine.holdings.name_in(records)
        restarts: list[Timeout] = []

        async def found_again(timeout: Timeout) -> None:
            restarts.append(timeout)

        try:
            done = await self._store(
                partial(to.ask, partial(self._transfer, records), None, found_again)
            )
        except Stale as error:
            self.lease.miss({self._position})
            raise self._late(ResultLate) from error
        except NoSuchQueue as error:
            if restarts:  # The other queue was restored, but the lease is lost.
                self.lease.end()
                raise QueueGone("the queue of this message was lost in a restart") from error
            raise
        return self._transferred(done)

    async def reply(self, payload: Text) -> None:
        """Answers a request, a call or a step of a workflow. The server stores the answer, and then
        acknowledges the message. If the requester does not exist any more, the answer is dropped.
        For a message with an id, the answer is the result of its job.

        :class:`ringway.Stale`, which is a :class:`LeaseLost` too, if the lease has ended. The
        message comes again then, even if the answer was stored at the last moment. After another
        refusal the message is still leased, and this can be repeated.
        """
        if REPLY_TO not in self.headers and self.id is None:
            raise InvalidArgument(
                "this message asks for no answer: it names no queue, and has no id"
            )
        self.lease.intend({self._position}, "result")
        result = arguments.payload(payload)
        if self.settled:
            raise self._late(ResultLate)
        request = requests.done(self.lease.queue, self.lease.id, self._position, result)
        settled = await self._store(
            lambda: self._ask(settling.noted(self.lease, {self._position}, "result", request))
        )
        if settled.late:
            raise self._late(ResultLate)
        self.renew_lease()

    def held(self) -> str | None:
        """The value of ``ringway-holds`` for it, if the program may still settle it."""
        is_held = not self.is_ahead and self.lease.may_hold(self._position)
        return held.value(self.lease.queue, self.sequence) if is_held else None

    def ack_later(self, errors: deque[Exception]) -> None:
        """Acknowledges it without waiting. A failure is logged, and added to ``errors``."""

        def check(settled: Settled) -> None:
            if settled.late:
                fail(self._late(LeaseLost))

        def fail(error: Exception) -> None:
            self.leave()
            _log_failure(error)
            errors.append(QueueGone(str(error)) if isinstance(error, NoSuchQueue) else error)

        request = settle([self], "ack", requests.ack)
        self._carrier.tell(self._carrier.engine.start, request, inf, Callback(check, fail))

    def claim(self) -> bool:
        """Reserves a message that was fetched in advance for the program. Returns False if it is
        lost, or the client has returned it."""
        self.is_ahead = False
        return not self.lost and self.lease.claim(self._position)

    def renew_lease(self) -> None:
        """Extends the lease for the next message of a push, so that it has the whole time."""
        if self.lease.is_pushed and self.lease.is_in_use and not self.lease.is_fresh:
            self._carrier.tell(self._carrier.engine.extend, self.lease)

    def leave(self) -> None:
        """Leaves it to the program to settle the message: the client stops extending its lease."""
        self.lease.leave(self._position)

    def give_back(self) -> None:
        """Returns it to the queue without waiting. An outage of the queue for its result costs it
        no delivery."""
        # The request of a cancelled call may still settle it first.
        may_be_late, how = self.was_tried, not_begun if self.is_blocked else requests.nack
        tell(self._carrier, settle([self], "nack", how), may_be_late)

    def _transfer(self, records: list[bytes], to: int) -> Request[Transferred]:
        lease, positions = self.lease, {self._position}

        def note(done: Transferred) -> Transferred:
            if done.settled.late:  # The other shard has stored the results.
                lease.miss(positions, is_doubtful=True)
            lease.answered(positions, "result", done.settled)
            return done

        lease.attempt(positions, "result")
        return requests.transfer(lease.queue, lease.id, positions, to, records).then(note)

    def _transferred(self, done: Transferred) -> Transferred:
        if done.settled.late:
            sentence = f"the results were put, but the lease of message {self.sequence} had ended"
            raise ResultLate(sentence, Fate.UNKNOWN)
        self.renew_lease()
        return done

    async def _settle(self, way: Way, how: How) -> None:
        if not self.lease.id:
            return  # It was acknowledged when it was sent.
        # Also an attempt with a wrong argument keeps ``with`` from acknowledging the message.
        self.lease.intend({self._position}, way)
        if not self.settled and not (await self._ask(settle([self], way, how))).late:
            self.renew_lease()
        elif self.lease.ways.get(self._position) not in _FULFILLED[way]:
            raise self._late(LeaseLost)

    async def _store(self, send: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Sends a result. It waits for an absent Raft group as long as for a server."""
        engine, absence = self._carrier.engine, Absence(self._carrier)
        end = monotonic() + engine.deadline(None).left()
        while True:
            try:
                return await send()
            except Draining as error:
                if not engine.is_of_cluster:
                    raise
                self.is_blocked = True
                await absence.pause(error, end)

    async def _ask(self, request: Request[T]) -> T:
        """Sends a request about the lease."""
        try:
            return await self._carrier.call(request)
        except NoSuchQueue as error:
            self.lease.end()
            raise QueueGone(str(error)) from error

    def _late(self, kind: type[LeaseLost]) -> LeaseLost:
        """The error for a message that is not under its lease any more."""
        if self.settled:
            way = self.lease.ways.get(self._position, "ack")
            return kind(f"message {self.sequence} was {_SETTLED[way]} before")
        fate = self.lease.missed[self._position]
        doubt = ", unless an earlier attempt has settled it" if fate is Fate.UNKNOWN else ""
        return kind(f"the lease of message {self.sequence} had ended{doubt}", fate)


def settle(messages: list[Message], way: Way, how: How) -> Request[Settled]:
    """Settles messages of one lease, and stops extending it when all are settled."""
    lease = messages[0].lease
    positions = {message._position for message in messages}
    return settling.noted(lease, positions, way, how(lease.queue, lease.id, positions))


async def settle_all(carrier: Carrier, messages: Iterable[Message], way: Way, how: How) -> Settled:
    """Settles messages with one request for each lease, and then raises if any was late."""
    whole, kind = Settled(0, 0, 0), LeaseLost
    late: list[Message] = []
    for lease, of_one_lease in groupby(messages, lambda message: message.lease):
        together = list(of_one_lease)
        if not lease.id:  # They were acknowledged when they were sent.
            whole += Settled(0, len(together), 0)
            continue
        try:
            settled = await carrier.call(settle(together, way, how))
            together[0].renew_lease()
        except NoSuchQueue as error:  # The leases ended with their queue.
            lease.end()
            lease.miss({it._position for it in together}, error.fate is Fate.UNKNOWN)
            settled, kind = Settled(0, 0, len(together)), QueueGone
        whole += settled
        if settled.late:
            late += (it for it in together if lease.ways.get(it._position) not in _FULFILLED[way])
    if not late:
        return whole
    errors = (message._late(kind) for message in late)
    first = max(errors, key=lambda error: error.fate is Fate.UNKNOWN)
    counts = f"{whole.settled} messages were {_SETTLED[way]}, and {len(late)} were not"
    lost = kind(f"{counts}: {first}", first.fate)
    lost.settled = whole
    raise lost


def tell(carrier: Carrier, request: Request[Settled], may_be_late: bool = False) -> None:
    """Settles without waiting, and logs a failure. Requests on one queue keep their order, and
    closing waits for them."""
    callback = Callback(partial(_log_lateness, may_be_late), _log_failure)
    carrier.tell(carrier.engine.start, request, inf, callback)


def _log_lateness(is_expected: bool, settled: Settled) -> None:
    if settled.late and not is_expected:
        log.warning("a lease had ended before its message was settled: it may come again")


def _log_failure(error: Exception) -> None:
    fate = "is gone with its queue" if isinstance(error, NoSuchQueue) else "will come again"
    log.warning("a message was not settled and %s: %s", fate, error)


def not_begun(queue: int, lease: int, positions: Iterable[int]) -> Request[Settled]:
    """The request that returns one message without counting its delivery."""
    [one] = requests.runs(positions)
    return requests.not_begun(queue, lease, one)


def give_back(messages: list[Message]) -> Request[Settled] | None:
    """The request that returns a delivery which no caller has received."""
    returns = settling.unread(message.lease for message in messages[:1])
    return returns[0] if returns else None


def as_messages(messages: Text | NewMessage | Iterable[Text | NewMessage]) -> Iterable[NewMessage]:
    """The messages of a batch, or a single message. Encode each before you ask for the next, since
    a generator may reuse its buffer."""
    if isinstance(messages, bytes | str | bytearray | memoryview | NewMessage):
        return [as_message(messages)]
    if isinstance(messages, Mapping) or not isinstance(messages, Iterable):
        raise InvalidArgument(f"messages is a {type(messages).__name__}: pass a list of messages")
    return map(as_message, messages)


def as_message(message: Any) -> NewMessage:
    """A message from a payload, unless it is one already."""
    return message if isinstance(message, NewMessage) else NewMessage(message)


def _described(error: str | BaseException) -> tuple[bytes, bytes]:
    """The text of an error and the end of its traceback, as UTF-8."""
    if isinstance(error, BaseException):
        text = "".join(format_exception_only(error)).strip()
        traceback = "".join(format_exception(error)) if error.__traceback__ else ""
    elif isinstance(error, str):
        text, traceback = error, ""
    else:
        raise InvalidArgument(f"error is a {type(error).__name__}: pass a text or an exception")
    return (
        text[:ERROR_CHARACTERS_MAX].encode(errors="backslashreplace"),
        traceback[-ERROR_CHARACTERS_MAX:].encode(errors="backslashreplace"),
    )
