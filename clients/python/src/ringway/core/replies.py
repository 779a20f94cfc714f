"""The values of replies, one for each kind, and how to decode them."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from itertools import chain
from typing import Generic, Literal, NamedTuple, TypeVar

from ringway.core import figures
from ringway.core.fields import Fields
from ringway.core.options import Options, read_options
from ringway.core.records import Record, read_record
from ringway.errors import (
    Fate,
    MoveIncomplete,
    ProtocolBroken,
    PublishIncomplete,
    UnsupportedVersion,
)

PROTOCOL_VERSION = 6

T = TypeVar("T")
Pause = Literal["nothing", "puts", "takes", "both"]
PAUSES: tuple[Pause, ...] = ("nothing", "puts", "takes", "both")
State = Literal["ready", "leased", "scheduled", "blocked", "delayed"]
STATES: tuple[State, ...] = ("ready", "leased", "scheduled", "blocked", "delayed")
Outcome = Literal["stored", "duplicate", "scheduled"]
Acknowledged = Literal["memory", "written", "durable", "replicated"]
LEVELS: tuple[Acknowledged, ...] = ("memory", "written", "durable", "replicated")
OUTCOMES: tuple[Outcome, ...] = ("stored", "duplicate", "scheduled")


class Cluster(NamedTuple):
    """Identifies the cluster of a server. Both numbers are 0 for a single server."""

    id: int
    created_ms: int
    """When its queues were created. A recovery keeps this."""


class Identity(NamedTuple):
    """Identifies the hosts of a connection. ``host`` and ``via`` are 0 for a single server."""

    host: int
    """The host whose shard answers."""
    via: int
    """The host at which the connection has arrived."""
    start: int
    """A random number that changes when the shards of ``host`` start again."""


@dataclass(frozen=True, slots=True)
class Greeting:
    """The server's greeting with its limits and addresses. Times are seconds."""

    shard: int
    frame_bytes_max: int
    payload_bytes_max: int
    take_messages_max: int
    requests_in_flight_max: int
    wait_bytes_max: int
    heartbeat: float
    partitions: tuple[int, ...]
    """The shard that runs each partition."""
    cluster: Cluster
    hosts: tuple[str, ...]
    """The addresses of the hosts of that cluster."""
    identity: Identity
    shard_hosts: tuple[str, ...]
    """The address of each shard's host; empty texts for a single server."""
    dataset: int
    """Identifies the queues of the server. It stays the same through a restart or a failover that
    keeps them."""

    @property
    def layout(self) -> tuple[tuple[str, ...], tuple[int, ...]]:
        """Where the shards and their partitions are."""
        return self.shard_hosts, self.partitions

    def is_of_server(self, other: Greeting) -> bool:
        """Whether both come from one cluster, or from one start of a single server."""
        is_cluster = self.cluster.id != 0
        return self.cluster == other.cluster and (is_cluster or self.identity == other.identity)

    def ways_to(self, shard: int, peer: str) -> list[str]:
        """The addresses that may lead to a shard more directly than this connection to ``peer``
        does, with the best one first."""
        host, is_passed_on = self.shard_hosts[shard], self.identity.via != self.identity.host
        named = [host] if host and host != peer else []
        if shard == self.shard:
            return named if is_passed_on else []
        # One address may stand for all hosts, so the own one does not always lead to this host.
        is_here = not is_passed_on and host == self.shard_hosts[self.shard]
        return [peer, *named] if is_here else [*named, peer]


def read_greeting(fields: Fields) -> Greeting:
    """The reply to a greeting."""
    version, shard, frame_max, payload_max, take_max = fields.take("HHIII")
    if version < PROTOCOL_VERSION:
        raise UnsupportedVersion("the server is older than 0.2.0: upgrade it")
    in_flight_max, wait_bytes_max, heartbeat_ms, shards = fields.take("IIIH2x")
    limits = frame_max, payload_max, take_max, in_flight_max, wait_bytes_max
    _texts(fields, shards)  # these have no meaning
    partitions = tuple(fields.piece(fields.number("H2x")))
    if not partitions or max(*partitions, shard) >= shards:
        raise ProtocolBroken("the greeting names a shard that does not exist")
    cluster, hosts = Cluster(*fields.take("QQ")), _texts(fields, fields.number("B"))
    data_ms, identity = fields.number("Q"), Identity(*fields.take("QQQ"))
    shard_hosts = _texts(fields, 1 + shards)[1:]  # after the version of the program
    server = cluster, hosts, identity, shard_hosts, data_ms or identity.start
    return Greeting(shard, *limits, heartbeat_ms / 1000, partitions, *server)


def _texts(fields: Fields, count: int) -> tuple[str, ...]:
    return tuple(fields.text(fields.number("B")) for _ in range(count))


class Run(NamedTuple):
    """Messages of a put with consecutive sequences and one outcome."""

    first_sequence: int
    length: int
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class Placed:
    """The result of a put. ``duplicate``: all messages had been stored before."""

    runs: tuple[Run, ...]
    duplicate: bool = False
    level: int = 0
    """How safe the messages are; a higher level includes the lower ones."""

    @property
    def acknowledged(self) -> Acknowledged:
        """The level as a word."""
        return LEVELS[self.level]

    @property
    def sequences(self) -> list[int]:
        """The sequence of each message, in the order of the put."""
        return list(
            chain(
                *(range(run.first_sequence, run.first_sequence + run.length) for run in self.runs)
            )
        )

    @property
    def sequence(self) -> int:
        """The sequence of the first message."""
        return self.runs[0].first_sequence


PLACED = struct.Struct("<QIBBH")
"""The start of the reply to a put. Its last field counts the runs that follow."""
# A frozen class sets each field through a call in Python, which costs a tenth of a whole put.
_set_runs, _set_duplicate, _set_level = (
    vars(Placed)[name].__set__ for name in ("runs", "duplicate", "level")
)


def placed_as_one(reply: bytes, at: int) -> Placed | None:
    """The reply to a put that begins at this offset; None unless all messages form one run."""
    first, count, level, duplicate, runs = PLACED.unpack_from(reply, at)
    if runs or duplicate >= len(OUTCOMES):
        return None
    placed = object.__new__(Placed)
    _set_runs(placed, (tuple.__new__(Run, (first, count, OUTCOMES[duplicate])),))
    _set_duplicate(placed, duplicate > 0)
    _set_level(placed, level)
    return placed


def read_placed(fields: Fields) -> Placed:
    """The reply to a put."""
    start = fields.piece(PLACED.size)
    if placed := placed_as_one(start, 0):
        return placed
    _, _, level, duplicate, runs = PLACED.unpack(start)
    if not runs:
        raise ProtocolBroken("the reply to a put has an unknown outcome")
    found = tuple(Run(first, n, OUTCOMES[what]) for first, n, what in _entries(fields, runs, "QII"))
    return Placed(found, bool(duplicate), level)


class Delivered(NamedTuple):
    """A message of a delivery, with its sequence and the number of its deliveries."""

    sequence: int
    deliveries: int
    record: Record


@dataclass(frozen=True, slots=True)
class Delivery:
    """The messages of a take or a push. ``lease`` is 0 if there is none."""

    lease: int
    seconds: float
    dropped: int
    messages: list[Delivered]


def read_delivery(fields: Fields) -> Delivery:
    """The reply to a take, or a push."""
    lease, lease_ms, _, runs, dropped = fields.take("QIIII")
    numbers = [
        (first + at, deliveries)
        for first, count, deliveries in _entries(fields, runs, "QII")
        for at in range(count)
    ]
    messages = [Delivered(*number, read_record(fields)) for number in numbers]
    return Delivery(lease, lease_ms / 1000, dropped, messages)


@dataclass(frozen=True, slots=True)
class Settled:
    """How many messages a request settled, and for how many it was too late.

    ``repeated``: the request was sent again after a lost connection. Messages that count as
    ``stale`` may have been settled by the first attempt, but the client cannot confirm that.
    """

    settled: int
    stale: int
    unknown: int
    repeated: bool = False
    confirmed: tuple[range, ...] = field(default=(), repr=False, compare=False)
    """If some messages were late: the positions of the others in their delivery."""

    def __add__(self, other: Settled) -> Settled:
        return Settled(
            self.settled + other.settled,
            self.stale + other.stale,
            self.unknown + other.unknown,
            self.repeated or other.repeated,
        )

    @property
    def late(self) -> int:
        """Messages that this request has not settled, also those that were settled before."""
        return self.stale + self.unknown

    def missed(self, positions: set[int]) -> set[int]:
        """Those of a request's positions that were late."""
        return positions.difference(*self.confirmed) if self.late else set()


def read_settled(fields: Fields) -> Settled:
    """The reply to an ack, a nack or a finish."""
    settled, stale, unknown, verdicts = fields.take("IIII")
    if not verdicts:
        return Settled(settled, stale, unknown, fields.repeated)
    runs = _entries(fields, verdicts, "III")
    confirmed = tuple(range(first, first + count) for first, count, what in runs if what == 1)
    return Settled(settled, stale, unknown, fields.repeated, confirmed)


@dataclass(frozen=True, slots=True)
class Transferred:
    """The result of a transfer: settled messages, and the put of their results."""

    settled: Settled
    placed: Placed


def read_transferred(fields: Fields) -> Transferred:
    """The reply to a transfer."""
    return Transferred(read_settled(fields), read_placed(fields))


@dataclass(frozen=True, slots=True)
class Description:
    """The description of a queue. ``parts``: the number of its shards."""

    name: str
    options: Options
    paused: Pause
    parts: int


def read_description(fields: Fields) -> Description:
    """The reply to a describe."""
    options = read_options(fields)
    paused, parts = fields.take("BH5x")
    name = fields.rest().decode()
    return Description(name, options, PAUSES[paused], parts)


@dataclass(frozen=True, slots=True)
class GroupFigures:
    """A consumer group with its figures; see docs/protocol-reference.md."""

    name: str
    number: int
    paused: bool
    single_active: bool
    figures: dict[str, int] = field(default_factory=dict)


def read_groups(fields: Fields) -> list[GroupFigures]:
    """The reply to groups."""
    count, columns = fields.take("II")
    groups = []
    for _ in range(count):
        number, flags, length = fields.take("IBB2x")
        row = figures.read_row(fields, columns, figures.GROUP)
        groups.append(
            GroupFigures(fields.text(length), number, bool(flags & 1), bool(flags & 2), row)
        )
    return groups


@dataclass(frozen=True, slots=True)
class Listed:
    """A queue in a listing, with its ready and leased messages over all groups."""

    name: str
    id: int
    ready: int
    leased: int


@dataclass(frozen=True, slots=True)
class Binding:
    """A queue that gets all messages published under names that match a pattern."""

    queue: int
    pattern: str


@dataclass(frozen=True, slots=True)
class Browsed:
    """A message from a browse. Times are seconds since 1970; ``due`` may be 0."""

    sequence: int
    put: float
    due: float
    deliveries: int
    state: State
    record: Record

    @property
    def payload(self) -> bytes:
        """The payload."""
        return self.record.payload


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """A page of a listing; ``cursor`` is 0 on the last page."""

    cursor: int
    entries: list[T]


def read_listing(fields: Fields) -> Page[Listed]:
    """The reply to list."""
    cursor, count = fields.take("QI")
    entries = []
    for _ in range(count):
        queue, ready, leased, length = fields.take("QQQB")
        entries.append(Listed(fields.text(length), queue, ready, leased))
    return Page(cursor, entries)


def read_bindings(fields: Fields) -> Page[Binding]:
    """The reply to bindings."""
    cursor, count = fields.take("QI")
    entries = []
    for _ in range(count):
        queue, length = fields.take("QB")
        entries.append(Binding(queue, fields.text(length)))
    return Page(cursor, entries)


def read_browsed(fields: Fields) -> Page[Browsed]:
    """The reply to browse."""
    cursor, count = fields.take("QI4x")
    entries = []
    for _ in range(count):
        sequence, put, due, deliveries, state = fields.take("QQQIB3x")
        record = read_record(fields)
        entries.append(
            Browsed(sequence, put / 1000, due / 1000, deliveries, STATES[state - 1], record)
        )
    return Page(cursor, entries)


class Published(NamedTuple):
    """How many queues a publish matched, and how many stored or refused it."""

    matched: int
    stored: int
    refused: int

    def checked(self, name: str, allow_partial: bool, allow_unheard: bool) -> Published:
        """Raises unless the caller accepts this outcome."""
        if (allow_partial or not self.refused) and (allow_unheard or self.stored):
            return self
        sentence = f"no queue is bound to {name}: bind one, or pass allow_unheard=True"
        if self.matched:
            sentence = (
                f"{self.refused} of the {self.matched} queues that are bound to {name} refused the "
                f"messages, and {self.stored} stored them: see whether they are full or paused"
            )
        error = PublishIncomplete(sentence, Fate.UNKNOWN if self.stored else Fate.REFUSED)
        error.published = self
        raise error


class Removed(NamedTuple):
    """Messages that were removed, and those that were unknown or leased."""

    removed: int
    missing: int


class Moved(NamedTuple):
    """Messages that were moved, and those that the new queue refused."""

    moved: int
    refused: int
    more: bool

    def checked(self, allow_partial: bool) -> Moved:
        """Raises unless the caller accepts this outcome."""
        if allow_partial or not self.refused:
            return self
        error = MoveIncomplete(
            f"{self.moved} messages have moved, and {self.refused} had to stay: see whether their"
            " queue is full or paused, or has their ids, or pass allow_partial=True",
            Fate.UNKNOWN if self.moved else Fate.REFUSED,
        )
        error.moved = self
        raise error


def read_stat(names: str, fields: Fields) -> list[dict[str, int]]:
    """The reply to stat: a row for a queue, or one for each shard."""
    rows, columns = fields.take("II")
    return [figures.read_row(fields, columns, names) for _ in range(rows)]


def _entries(fields: Fields, count: int, layout: str) -> list[tuple[int, int, int]]:
    return [(entry[0], entry[1], entry[2]) for entry in (fields.take(layout) for _ in range(count))]
