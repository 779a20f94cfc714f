"""Messages as the wire has them: records with attributes, one after another.

0        4            6          8
| length | attributes | reserved | attributes ... | payload ...
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from ringway.core import arguments
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.fields import Fields
from ringway.core.job import ID, TENANT, text_of
from ringway.errors import InvalidArgument, InvalidOption, ProtocolBroken

PAYLOAD_BYTES_MAX = 65_536
"""Most bytes of a payload in a message; a larger one becomes a blob."""
MESSAGE_BYTES_MAX = 16 << 20
"""Most bytes of a blob, unless the server was started with another limit."""
BATCH_BYTES_MAX = 1_048_560
"""Most bytes of the records of one put."""

AFTER = "ringway-after-"
"""Begins a deduplication id that names the outcome which its job may replace."""

_RECORD = struct.Struct("<IHH")
_KEY, _DELAY, _TTL, _PRIORITY, _DEDUP_ID, _HEADER, _TIME, _BLOB = range(1, 9)
_TRAILER = "sqs:trailer"
_KEEP_EARLIER = "ringway-keep-earlier"
_FORMER_DEDUP_ID, _FORMER_DEDUP_ID_BYTES = "ringway-former-dedup-id", 1000
"""The header in which a message keeps so much of its deduplication id when it dies or moves."""
_ID_NAME = bytes([len(ID)]) + ID.encode()


class Blob(NamedTuple):
    """The payload of a large message: its id on the server, and its length."""

    id: int
    length: int


@dataclass(frozen=True, slots=True)
class NewMessage:
    """A message to be put.

    ``delay`` (seconds from the put) or ``at`` (a time of day) postpones its delivery, and it
    expires after ``ttl`` seconds. ``priority`` is 0 to 7; 7 is delivered first. Messages with one
    ``key`` keep their order. The messages of different ``tenant`` values take turns.

    A repeat with a known ``dedup_id``, or with the ``id`` of an unfinished job, is not stored
    again. If its payload, key or headers differ, or the job's worker puts it, the put raises
    :class:`ringway.Conflict`. With ``keep_earlier``, such a message is dropped instead.
    """

    payload: Text = b""
    key: Text | None = None
    delay: Seconds = 0
    at: datetime | float | None = None
    ttl: Seconds | None = None
    priority: int = 0
    dedup_id: Text | None = None
    headers: Mapping[str, Text] | Iterable[tuple[str, Text]] = ()
    blob: Blob | None = None
    id: Label | None = None
    tenant: Label | None = None
    keep_earlier: bool = False

    def record(self) -> bytes:
        """The encoded message. :class:`InvalidArgument` if it does not fit into a record."""
        attributes = b"".join(self._attributes())
        payload = arguments.payload(self.payload)
        if len(attributes) > 0xFFFF:
            raise InvalidArgument("the headers and the key of a message have 4,096 bytes at most")
        return _RECORD.pack(len(attributes) + len(payload), len(attributes), 0) + (
            attributes + payload
        )

    def check(self) -> None:
        """Raises the error with which any server would refuse the attributes."""
        self.record()
        if self.at is not None:
            if arguments.forever(self.delay or 0, "delay"):
                raise InvalidOption("a message has either a delay or a time")
            if arguments.moment(self.at, "at") > arguments.LATEST_SECONDS * 1000:
                raise InvalidOption(
                    "the time of a message is at most 10,000,000,000,000 ms after 1970"
                )
        if self.key is not None and not arguments.text(self.key, "key"):
            raise InvalidOption("a key has 1 to 1,024 bytes")

    def _attributes(self) -> Iterable[bytes]:
        if self.key is not None:
            yield _attribute(_KEY, arguments.text(self.key, "key"))
        if self.delay and (delay := arguments.milliseconds(self.delay, "delay", arguments.U64)):
            yield _attribute(_DELAY, struct.pack("<Q", delay))
        if self.ttl is not None:
            if not (ttl := arguments.milliseconds(self.ttl, "ttl", arguments.U64)):
                raise InvalidArgument("ttl is 0: pass None if the message is not to expire")
            yield _attribute(_TTL, struct.pack("<Q", ttl))
        if self.priority and (priority := arguments.whole(self.priority, "priority", 7)):
            yield _attribute(_PRIORITY, struct.pack("<B", priority))
        if self.dedup_id is not None:
            yield _attribute(_DEDUP_ID, arguments.text(self.dedup_id, "dedup_id"))
        headers = arguments.pairs(self.headers, "headers") if self.headers else []
        if self.id is not None:
            headers = _with(headers, ID, arguments.new_id(self.id))
        if self.tenant is not None:
            headers = _with(headers, TENANT, arguments.label(self.tenant, "tenant"))
        if self.keep_earlier:
            headers = _with(headers, _KEEP_EARLIER, "1")
        for name, value in headers:
            encoded = name.encode()
            if not 0 < len(encoded) < 256:
                raise InvalidArgument(f"the name of a header has 1 to 255 bytes: {name!r}")
            yield _attribute(_HEADER, bytes([len(encoded)]) + encoded + value)
        if self.at is not None:
            yield _attribute(_TIME, struct.pack("<Q", arguments.moment(self.at, "at")))
        if self.blob is not None:
            yield _attribute(_BLOB, struct.pack("<QQ", *self.blob))


def ids_of(record: bytes) -> list[bytes]:
    """The :meth:`Record.ids` of an encoded message."""
    size = _RECORD.unpack_from(record)[1]
    head = _RECORD.pack(size, size, 0) + record[_RECORD.size : _RECORD.size + size]
    return read_record(Fields(head)).ids() if size else []


def with_header(record: bytes, name: str, value: bytes) -> bytes:
    """An encoded message with a further header."""
    header = _attribute(_HEADER, bytes([len(name)]) + name.encode() + value)
    length, attributes, _ = _RECORD.unpack_from(record)
    head = _RECORD.pack(length + len(header), attributes + len(header), 0)
    return head + header + record[_RECORD.size :]


def is_remembered(dedup_id: Text | None) -> bool:
    """Whether any queue remembers a deduplication id. That of a task needs ``dedup``."""
    if dedup_id is None:
        return False
    return not arguments.text(dedup_id, "dedup_id").startswith(AFTER.encode())


def plain_record(payload: bytes) -> bytes:
    """An encoded message without attributes."""
    return _RECORD.pack(len(payload), 0, 0) + payload


def job_record(like: bytes, payload: bytes, id: str, dedup_id: str) -> bytes:
    """An encoded message with the attributes of the empty record ``like``, and with these ids."""
    ids = _attribute(_DEDUP_ID, dedup_id.encode()) + _attribute(_HEADER, _ID_NAME + id.encode())
    attributes = like[_RECORD.size :] + ids
    return _RECORD.pack(len(attributes) + len(payload), len(attributes), 0) + attributes + payload


def _with(headers: list[tuple[str, bytes]], name: str, value: str) -> list[tuple[str, bytes]]:
    """Replaces a header, which may have been copied from a delivered message."""
    return [*(pair for pair in headers if pair[0] != name), (name, value.encode())]


def _attribute(tag: int, value: bytes) -> bytes:
    if len(value) > 1024:
        raise InvalidArgument(
            f"a key, a deduplication id or a header has {len(value)} bytes, not 1,024"
        )
    return struct.pack("<BH", tag, len(value)) + value


@dataclass(slots=True)
class Record:
    """A delivered message."""

    payload: bytes
    key: bytes | None = None
    priority: int = 0
    ttl: float = 0
    headers: list[tuple[str, bytes]] = field(default_factory=list)
    blob: Blob | None = None
    trailer: int = 0
    """The bytes at the end of the blob that are headers."""
    dedup_id: bytes | None = None

    def ids(self) -> list[bytes]:
        """The ids by which a put can repeat it. An id that the queue has chosen is none."""
        ids = [value for name, value in self.headers if name == ID and value[:1] != b"@"]
        first = self.dedup_id or dict(self.headers).get(_FORMER_DEDUP_ID)
        return [*ids, first[:_FORMER_DEDUP_ID_BYTES]] if first else ids

    def add_trailer(self, trailer: bytes) -> None:
        """Adds the headers of a message of SQS, or of a step, that were too long for its record."""
        self.headers = [pair for pair in self.headers if pair[0] != _TRAILER]
        fields, self.trailer = Fields(trailer), 0

        def piece() -> bytes:
            return fields.piece(int.from_bytes(fields.piece(4), "big"))

        # The end of the trailer raises as well.
        with suppress(ProtocolBroken, ValueError):
            while True:
                name, _, _, value = piece().decode(), piece(), fields.piece(1), piece()
                if name.startswith("ringway-result-") or not name.startswith("ringway-"):
                    self.headers.append((name, value))

    @property
    def id(self) -> str | None:
        """The id of its job."""
        return text_of(dict(self.headers).get(ID))

    @property
    def tenant(self) -> str | None:
        """The tenant."""
        return text_of(dict(self.headers).get(TENANT))


def read_record(fields: Fields) -> Record:
    """The next record of a body. Unknown attributes are ignored."""
    length, attributes, _ = fields.take("IHH")
    if not attributes:
        return Record(fields.piece(length))
    part = Fields(fields.piece(attributes))
    record = Record(fields.piece(length - attributes))
    left = attributes
    while left > 0:
        tag, size = part.take("BH")
        _apply(record, tag, part.piece(size))
        left -= 3 + size
    for name, value in record.headers:
        if name == _TRAILER and value.isdigit():
            _separate_trailer(record, int(value))
            break
    return record


def _separate_trailer(record: Record, size: int) -> None:
    if record.blob and 0 < size <= record.blob.length:
        record.blob, record.trailer = Blob(record.blob.id, record.blob.length - size), size
    elif 0 < size <= len(record.payload):
        record.add_trailer(record.payload[-size:])
        record.payload = record.payload[:-size]


def _apply(record: Record, tag: int, value: bytes) -> None:
    if tag == _KEY:
        record.key = value
    elif tag == _TTL:
        record.ttl = int.from_bytes(value, "little") / 1000
    elif tag == _PRIORITY:
        record.priority = value[0]
    elif tag == _DEDUP_ID:
        record.dedup_id = value
    elif tag == _HEADER:
        end = 1 + value[0]
        record.headers.append((value[1:end].decode("utf-8", "replace"), value[end:]))
    elif tag == _BLOB:
        record.blob = Blob(*struct.unpack("<QQ", value))
