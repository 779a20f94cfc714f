"""One function for each kind of request, which encodes its values as a :class:`Request`.

Times are seconds, as in the whole package. The protocol has milliseconds.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any, Generic, TypeVar

from ringway.core import arguments, figures, replies
from ringway.core.arguments import Seconds, milliseconds
from ringway.core.codes import Kind
from ringway.core.fields import Fields
from ringway.core.frames import FRAME_BYTES_MAX
from ringway.core.options import Options
from ringway.core.routing import partition_of_id
from ringway.core.tables import UNREPEATABLE
from ringway.errors import Fate, TooLarge

T = TypeVar("T")
U = TypeVar("U")

VERSIONS = 1, 6
"""The oldest and the newest version of the protocol that the client speaks."""
REJECT = 0xFFFF_FFFF
"""The delay of a nack that means: make dead letters."""
_DONE, _FAILED, _NOT_BEGUN, _PROGRESS = range(1, 5)
_PUT = struct.Struct("<QII")
_FINISH = struct.Struct("<QQIIB3xIII")


# Not changed once it is sent, but not frozen: that would make its creation several times slower.
@dataclass(slots=True)
class Request(Generic[T]):
    """An encoded request, with what is needed to send it and to read its reply."""

    kind: Kind
    body: bytes
    read: Callable[[Fields], T]
    """Decodes the reply's body."""
    partition: int | None = None
    """The partition that it concerns; None if any shard can answer it."""
    repeat_for: float = 0
    """Seconds after the first attempt in which it can be repeated safely."""
    wait: float = 0
    """Seconds for which the server was asked to wait."""
    unclaimed: Callable[[T], Request[Any] | None] | None = None
    """Makes the request that returns the messages of an unwanted reply."""
    subscription: int = 0
    """The subscription that it changes, or 0. Both have to use one connection."""
    look: Request[T] | None = None
    """The request that is sent instead if the connection has no room for another that sleeps."""
    sleeps: bool = False
    """Whether it sleeps in the server until an event, without counting as in flight there."""
    renew: Callable[[float], bytes] | None = None
    """Makes a body that changes with time. It gets the seconds since the first sending."""

    def then(
        self,
        change: Callable[[T], U],
        unclaimed: Callable[[U], Request[Any] | None] | None = None,
    ) -> Request[U]:
        """The same request, whose value is changed when its reply arrives."""

        def read(fields: Fields) -> U:
            return change(self.read(fields))

        return Request(
            self.kind,
            self.body,
            read,
            self.partition,
            self.repeat_for,
            self.wait,
            unclaimed,
            self.subscription,
            self.look.then(change) if self.look else None,
            self.sleeps,
            self.renew,
        )


def nothing(_: Fields) -> None:
    """Reads a reply without a value."""


def read_count(fields: Fields) -> int:
    """Reads a reply that is one number."""
    return fields.number("Q")


def greet(token: bytes) -> Request[replies.Greeting]:
    """The greeting with the protocol's name and the versions that the client speaks."""
    body = struct.pack("<4sHHHH", b"RWAY", *VERSIONS, len(token), 0) + token
    return Request(Kind.GREET, body, replies.read_greeting)


def declare(name: str, options: Options | None, partition: int | None = None) -> Request[int]:
    """Creates a queue or finds it; returns its id."""
    wanted = bytes(96) if options is None else options.to_bytes()
    encoded = arguments.name(name).encode()
    body = struct.pack("<BBH", options is not None, min(len(encoded), 255), 0) + wanted + encoded
    return Request(Kind.DECLARE, body, read_count, partition, inf)


def open_queue(name: str, partition: int | None = None) -> Request[int]:
    """Finds a queue; returns its id."""
    return Request(Kind.OPEN, arguments.name(name).encode(), read_count, partition, inf)


def alter(queue: int, options: Options) -> Request[None]:
    """Replaces all options of a queue."""
    return _about(Kind.ALTER, queue, nothing, options.to_bytes(), inf)


def describe(queue: int) -> Request[replies.Description]:
    """Describes a queue."""
    return _about(Kind.DESCRIBE, queue, replies.read_description, b"", inf)


def rename(queue: int, name: str) -> Request[int]:
    """Renames a queue."""
    return _about(Kind.RENAME, queue, read_count, arguments.name(name).encode())


def pause(queue: int, what: replies.Pause) -> Request[None]:
    """Pauses puts, takes, both or nothing."""
    body = struct.pack("<B7x", arguments.choice(what, "what", replies.PAUSES))
    return _about(Kind.PAUSE, queue, nothing, body, inf)


def put(
    queue: int,
    records: Sequence[bytes],
    producer: tuple[int, int] | None = None,
    repeat_for: float = 0,
    wait: float = 0,
) -> Request[replies.Placed]:
    """Puts a batch. ``producer`` is a producer's id, and the number of the first message."""
    body = put_body(queue, records, producer)
    read = replies.read_placed
    return Request(Kind.PUT, body, read, partition_of_id(queue), repeat_for, wait)


def put_body(
    queue: int, records: Sequence[bytes], producer: tuple[int, int] | None = None
) -> bytes:
    """The body of a put, which is also part of a transfer."""
    start = _PUT.pack(queue, len(records), producer is not None)
    return start + (struct.pack("<QQ", *producer) if producer else b"") + b"".join(records)


def take(
    queue: int,
    count: int = 1,
    wait: Seconds = 0,
    lease: Seconds = 0,
    group: int = 0,
    bytes_max: int = 0,
    acknowledged: bool = False,
) -> Request[replies.Delivery]:
    """Takes messages. With leases it can be repeated, since messages in a lost reply come again."""
    times = milliseconds(wait, "wait"), milliseconds(lease, "lease")
    number = arguments.whole(count, "count")
    body = struct.pack("<QIIIIIB3x", queue, number, bytes_max, *times, group, bool(acknowledged))
    repeat_for = 0 if acknowledged else inf
    read, partition = replies.read_delivery, partition_of_id(queue)
    renew = partial(_with_rest_of_wait, body, times[0]) if times[0] else None
    return Request(Kind.TAKE, body, read, partition, repeat_for, times[0] / 1000, renew=renew)


def _with_rest_of_wait(body: bytes, wait_ms: int, seconds: float) -> bytes:
    """The body of a take that has already waited for so many seconds."""
    return body[:16] + struct.pack("<I", max(wait_ms - round(seconds * 1000), 0)) + body[20:]


def subscribe(
    queue: int,
    group: int = 0,
    messages: int = 100,
    bytes_max: int = 0,
    batch_max: int = 0,
    lease: Seconds = 0,
    rate: int = 0,
) -> Request[int]:
    """Subscribes to messages; returns the subscription's id."""
    most = _credit(messages, bytes_max)
    numbers = arguments.whole(batch_max, "batch_max"), milliseconds(lease, "lease")
    body = struct.pack("<QIIIIII8x", queue, group, *most, *numbers, arguments.whole(rate, "rate"))
    return Request(Kind.SUBSCRIBE, body, read_count, partition_of_id(queue), inf)


def credit(queue: int, subscription: int, messages: int, bytes_max: int = 0) -> Request[None]:
    """Changes how much a subscription may have unsettled."""
    body = struct.pack("<QQII", queue, subscription, *_credit(messages, bytes_max))
    partition = partition_of_id(subscription)
    return Request(Kind.CREDIT, body, nothing, partition, subscription=subscription)


def unsubscribe(queue: int, subscription: int) -> Request[int]:
    """Ends a subscription; returns how many messages went back to the queue."""
    body = struct.pack("<QQ", queue, subscription)
    partition = partition_of_id(subscription)
    return Request(Kind.UNSUBSCRIBE, body, read_count, partition, subscription=subscription)


def ack(queue: int, lease: int, positions: Iterable[int]) -> Request[replies.Settled]:
    """Acknowledges messages; positions count from 0 in the lease's delivery."""
    body = _settle_body(queue, lease, positions, 0)
    return Request(Kind.ACK, body, replies.read_settled, partition_of_id(lease), inf)


def nack(
    queue: int, lease: int, positions: Iterable[int], delay: Seconds | None = None
) -> Request[replies.Settled]:
    """Returns messages to the queue, for after ``delay`` seconds or the queue's back-off."""
    body = _settle_body(queue, lease, positions, _later(delay))
    return Request(Kind.NACK, body, replies.read_settled, partition_of_id(lease), inf)


def reject(queue: int, lease: int, positions: Iterable[int]) -> Request[replies.Settled]:
    """Makes messages dead letters."""
    body = _settle_body(queue, lease, positions, REJECT)
    return Request(Kind.NACK, body, replies.read_settled, partition_of_id(lease), inf)


def done(queue: int, lease: int, position: int, result: bytes) -> Request[replies.Settled]:
    """Stores a result where the message asks for it, and then acknowledges the message."""
    return _finish(queue, lease, range(position, position + 1), _DONE, result)


def failed(
    queue: int,
    lease: int,
    position: int,
    error: bytes,
    traceback: bytes = b"",
    delay: Seconds | None = None,
    retry: bool = True,
    deliveries_max: int = 0,
) -> Request[replies.Settled]:
    """Reports the error of a job, which is delivered again or becomes a dead letter."""
    one, later = range(position, position + 1), _later(delay) if retry else REJECT
    return _finish(queue, lease, one, _FAILED, error, traceback, later, deliveries_max)


def not_begun(queue: int, lease: int, positions: range) -> Request[replies.Settled]:
    """Returns messages to the queue at once, without counting their delivery."""
    return _finish(queue, lease, positions, _NOT_BEGUN)


def progress(queue: int, lease: int, position: int, text: bytes) -> Request[replies.Settled]:
    """Sends the progress of a job to its caller. The message stays leased."""
    return _finish(queue, lease, range(position, position + 1), _PROGRESS, text)


def extend(queue: int, lease: int, seconds: Seconds = 0) -> Request[tuple[float, int]]:
    """Extends a lease; returns its new time and the number of its unsettled messages."""
    body = struct.pack("<QQI4x", queue, lease, milliseconds(seconds, "seconds"))
    return Request(Kind.EXTEND, body, _read_extended, partition_of_id(lease), inf)


def transfer(
    queue: int, lease: int, positions: Iterable[int], to: int, records: Sequence[bytes]
) -> Request[replies.Transferred]:
    """Acknowledges messages and puts their results."""
    settle = _settle_body(queue, lease, positions, 0)
    body = struct.pack("<I4x", len(settle)) + settle + put_body(to, records)
    return Request(Kind.TRANSFER, body, replies.read_transferred, partition_of_id(lease))


def group(
    queue: int, op: int, name: str, start: int = 0, value: int = 0, flags: int = 0
) -> Request[tuple[int, int]]:
    """Creates (op 1), alters (2) or deletes (3) a group; returns its number, and whether it
    changed."""
    encoded = arguments.name(name).encode()
    body = struct.pack("<BBBB4xQ", op, start, flags, min(len(encoded), 255), value) + encoded
    read = _read_group
    return _about(Kind.GROUP, queue, read, body, inf if op < 3 else 0)


def groups(queue: int) -> Request[list[replies.GroupFigures]]:
    """Lists the groups of a queue."""
    return _about(Kind.GROUPS, queue, replies.read_groups, b"", inf)


def bind(queue: int, pattern: str) -> Request[int]:
    """Binds a queue to a pattern of published names; returns whether the binding is new."""
    return _about(Kind.BIND, queue, read_count, arguments.name(pattern, "pattern").encode(), inf)


def unbind(queue: int, pattern: str) -> Request[int]:
    """Removes a binding; returns whether it existed."""
    return _about(Kind.UNBIND, queue, read_count, arguments.name(pattern, "pattern").encode(), inf)


def bindings(cursor: int = 0, limit: int = 1024) -> Request[replies.Page[replies.Binding]]:
    """A page of all bindings."""
    body = struct.pack("<QI", cursor, limit)
    return Request(Kind.BINDINGS, body, replies.read_bindings, None, inf)


def publish(name: str, records: Sequence[bytes]) -> Request[replies.Published]:
    """Puts a batch to every queue that is bound to the name."""
    encoded = arguments.name(name).encode()
    body = struct.pack("<B3xI", min(len(encoded), 255), len(records)) + encoded + b"".join(records)
    return Request(Kind.PUBLISH, body, lambda fields: replies.Published(*fields.take("III")))


def stat(queue: int = 0) -> Request[list[dict[str, int]]]:
    """Figures of a queue, or with 0 of each shard."""
    read = partial(replies.read_stat, figures.QUEUE if queue else figures.SHARD)
    partition = partition_of_id(queue) if queue else None
    return Request(Kind.STAT, struct.pack("<Q", queue), read, partition, inf)


def listing(
    cursor: int = 0, prefix: str = "", limit: int = 1024
) -> Request[replies.Page[replies.Listed]]:
    """A page of the queues whose names start with ``prefix``."""
    body = struct.pack("<QI", cursor, limit) + arguments.name(prefix, "prefix").encode()
    return Request(Kind.LIST, body, replies.read_listing, None, inf)


def purge(queue: int) -> Request[int]:
    """Removes all ready messages; returns their number."""
    return _about(Kind.PURGE, queue, read_count)


def delete(queue: int) -> Request[int]:
    """Deletes a queue; returns the number of its messages."""
    return _about(Kind.DELETE, queue, read_count)


def browse(
    queue: int, group: int, state: replies.State, cursor: int = 0, limit: int = 100
) -> Request[replies.Page[replies.Browsed]]:
    """A page of messages in one state, without taking them."""
    body = struct.pack(
        "<IB3xQII", group, arguments.choice(state, "state", replies.STATES) + 1, cursor, limit, 0
    )
    return _about(Kind.BROWSE, queue, replies.read_browsed, body, inf)


def remove(queue: int, sequences: Iterable[int] | int) -> Request[replies.Removed]:
    """Removes messages by their sequences."""
    numbers = arguments.sequences(sequences)
    body = struct.pack(f"<I4x{len(numbers)}Q", len(numbers), *numbers)
    return _about(Kind.REMOVE, queue, lambda fields: replies.Removed(*fields.take("II")), body)


def ping() -> Request[None]:
    """Checks that the server answers."""
    return Request(Kind.PING, b"", nothing, None, inf)


def withdrawal(numbers: Sequence[int]) -> Request[None]:
    """Ends the waits of the requests with these numbers."""
    return Request(Kind.PING, struct.pack(f"<{len(numbers)}I", *numbers), nothing)


def echo(body: bytes) -> Request[bytes]:
    """Asks for the same bytes."""
    return Request(Kind.ECHO, body, Fields.rest, None, inf)


def upload(
    queue: int, blob: int, offset: int, total: int, chunk: bytes
) -> Request[tuple[int, int]]:
    """Adds a chunk to a blob (0: a new one); returns the blob's id and its length so far."""
    body = struct.pack("<QQQ", blob, offset, total) + chunk
    return _about(
        Kind.UPLOAD, queue, lambda fields: (fields.number("Q"), fields.number("Q")), body, inf
    )


def download(queue: int, blob: int, offset: int, length: int) -> Request[bytes]:
    """Reads a part of a blob."""
    body = struct.pack("<QQQI4x", queue, blob, offset, length)
    return Request(Kind.DOWNLOAD, body, _read_chunk, partition_of_id(blob), inf)


def workflow(queue: int, ask: str) -> Request[str]:
    """Asks something of the workflow of a queue, in JSON; returns the reply, in JSON."""
    return _about(Kind.WORKFLOW, queue, lambda fields: fields.rest().decode(), ask.encode(), inf)


def postpone(queue: int, lease: int, position: int, delay_ms: int) -> Request[replies.Settled]:
    """Lets a message run again after a delay, without counting its delivery."""
    request = control(queue, "postpone", {"lease": lease, "index": position, "delay_ms": delay_ms})
    return request.then(lambda is_leased: replies.Settled(int(is_leased), int(not is_leased), 0))


def control(queue: int, name: str, value: object) -> Request[Any]:
    """Asks about the jobs, limits or schedules of a queue; returns the reply's JSON value."""
    body = json.dumps({name: value}, separators=(",", ":")).encode()
    if 8 + len(body) > FRAME_BYTES_MAX:
        raise TooLarge(f"a request has up to 1 MB, and this has {len(body)} bytes", Fate.NOT_SENT)
    operation = ".".join([name, *value]) if name == "queue" and isinstance(value, dict) else name
    repeat_for = 0 if operation in UNREPEATABLE else inf
    return _about(Kind.CONTROL, queue, lambda fields: json.loads(fields.rest()), body, repeat_for)


def move_task(queue: int, task: object) -> Request[Any]:
    """Begins a move unless it has begun, and waits for its end."""
    return replace(control(queue, "move", task), sleeps=True)


def sleeping(wait: Request[T], look: Request[T]) -> Request[T]:
    """A wait for a job or a run."""
    return replace(wait, look=look, sleeps=True)


def report(queue: int, text: str) -> Request[None]:
    """Tells what a worker pool of a queue does, in JSON."""
    return _about(Kind.REPORT, queue, nothing, text.encode(), inf)


def runs(positions: Iterable[int]) -> list[range]:
    """The positions as ranges without gaps, in ascending order."""
    found: list[range] = []
    start = stop = 0
    for position in sorted(positions):
        if position > stop:
            if stop:
                found.append(range(start, stop))
            start = position
        stop = position + 1
    return [*found, range(start, stop)] if stop else found


def _about(
    kind: Kind,
    queue: int,
    read: Callable[[Fields], T],
    rest: bytes = b"",
    repeat_for: float = 0,
) -> Request[T]:
    """A request that begins with a queue's id and goes to its partition."""
    return Request(kind, struct.pack("<Q", queue) + rest, read, partition_of_id(queue), repeat_for)


def _credit(messages: int, bytes_max: int) -> tuple[int, int]:
    return arguments.whole(messages, "credit"), arguments.whole(bytes_max, "bytes_max")


def _later(delay: Seconds | None) -> int:
    return 0 if delay is None else max(milliseconds(delay, "delay", REJECT - 1), 1)


def _settle_body(queue: int, lease: int, positions: Iterable[int], delay: int) -> bytes:
    numbers: list[int] = []
    for run in runs(positions):
        numbers += run.start, len(run)
    return struct.pack(f"<QQII{len(numbers)}I", queue, lease, len(numbers) // 2, delay, *numbers)


def _finish(
    queue: int,
    lease: int,
    positions: range,
    outcome: int,
    text: bytes = b"",
    traceback: bytes = b"",
    delay: int = 0,
    deliveries_max: int = 0,
) -> Request[replies.Settled]:
    if _FINISH.size + len(text) + len(traceback) > FRAME_BYTES_MAX:
        raise TooLarge(f"an answer has up to 1 MB, and this has {len(text)} bytes", Fate.NOT_SENT)
    numbers = positions.start, len(positions), outcome, delay, deliveries_max, len(text)
    body = _FINISH.pack(queue, lease, *numbers) + text + traceback
    return Request(Kind.FINISH, body, replies.read_settled, partition_of_id(lease), inf)


def _read_extended(fields: Fields) -> tuple[float, int]:
    lease_ms, unsettled = fields.take("II")
    return lease_ms / 1000, unsettled


def _read_group(fields: Fields) -> tuple[int, int]:
    number, changed = fields.take("IB3x")
    return number, changed


def _read_chunk(fields: Fields) -> bytes:
    fields.number("Q")
    return fields.rest()
