"""The options of a queue, and their encoding in 96 bytes."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

from ringway.core import arguments
from ringway.core.arguments import U32, U64, Seconds, milliseconds
from ringway.core.fields import Fields

WhenFull = Literal["reject", "drop-oldest", "hold"]
Priorities = Literal["strict", "weighted"]
SpreadOrder = Literal["relaxed", "per-key"]
Level = Literal["memory", "written", "durable", "replicated"]

_WHEN_FULL: tuple[WhenFull, ...] = ("reject", "drop-oldest", "hold")
_PRIORITIES: tuple[Priorities, ...] = ("strict", "weighted")
_SPREAD_ORDERS: tuple[SpreadOrder, ...] = ("relaxed", "per-key")
_LEVELS: tuple[Level, ...] = ("memory", "written", "durable", "replicated")
_LEVEL_NUMBERS: dict[Level | None, int] = {
    None: 0,
    "written": 1,
    "durable": 2,
    "replicated": 3,
    "memory": 4,
}
_CHOICES: dict[str, tuple[str, ...]] = {
    "when_full": _WHEN_FULL,
    "priorities": _PRIORITIES,
    "spread_order": _SPREAD_ORDERS,
    "level": _LEVELS,
}
_TIMES = {"ttl": U64, "keep": U64, "idle": U64} | dict.fromkeys(
    ("lease", "wait_max", "backoff", "backoff_max", "dedup"), U32
)
"""The options that are times, with their largest value in milliseconds."""
_NUMBERS = {"deliveries_max": U32, "dedup_max": U32, "spread": 0xFFFF}
"""The options with fewer than 64 bits, with their largest value."""
_LAYOUT = "QQIIIBBBBQIIIIQQQQHB5x"


class OptionValues(TypedDict, total=False):
    """The options by name, for calls that take some of them. :class:`Options` explains them,
    and :class:`ringway.Controls` the last seven, which 0 or None removes."""

    messages_max: int
    bytes_max: int
    lease: Seconds
    wait_max: Seconds
    deliveries_max: int
    when_full: WhenFull
    priorities: Priorities
    dead_letter_expired: bool
    ttl: Seconds
    backoff: Seconds
    backoff_max: Seconds
    dedup: Seconds
    dedup_max: int
    keep: Seconds
    keep_messages: int
    keep_bytes: int
    idle: Seconds
    spread: int
    spread_order: SpreadOrder
    level: Level
    rate: str | float | None
    concurrency: int | None
    tenant_rate: str | float | None
    tenant_concurrency: int | None
    track: Seconds | str | None
    dead_letters: str | None
    key_batches: bool | None


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a queue with their defaults. Times are seconds. See docs/queues.md."""

    messages_max: int = 10_000_000
    """Most messages of the queue."""
    bytes_max: int = 1_073_741_824
    """Most bytes of them: payload, attributes and 8 bytes for each message."""
    lease: float = 30
    """The lease time: how long a consumer has for a message before it is delivered again."""
    wait_max: float = 60
    """The longest wait of a take, and of a put that is held."""
    deliveries_max: int = 16
    """Deliveries before a message becomes a dead letter; 0 for no limit."""
    when_full: WhenFull = "reject"
    """What happens to a put when the queue is full."""
    priorities: Priorities = "strict"
    """Whether higher priorities are always delivered first, or only more often."""
    dead_letter_expired: bool = False
    """Whether messages that expire become dead letters."""
    ttl: float = 0
    """The time after which messages expire; 0 for never."""
    backoff: float = 0
    """How long a returned message waits before its next delivery."""
    backoff_max: float = 0
    """The limit of the back-off if it doubles with each delivery; 0 for a constant one."""
    dedup: float = 0
    """The deduplication window, in which a repeated put is not stored again; 0 for none."""
    dedup_max: int = 0
    """Most messages in that window; 0 for 1,000,000."""
    keep: float = 0
    """How long settled messages are kept for replay."""
    keep_messages: int = 0
    """Most messages that are kept."""
    keep_bytes: int = 0
    """Most bytes of messages that are kept."""
    idle: float = 0
    """The time without use after which the queue is deleted; 0 for never."""
    spread: int = 0
    """The number of shards over which the queue is spread."""
    spread_order: SpreadOrder = "relaxed"
    """The order of a spread queue."""
    level: Level | None = None
    """How safe messages are when a put returns. None leaves it to the server: replicated in a
    cluster, durable if it stores data, otherwise memory. A description has None, and
    ``stat()["level"]`` the number of the level: 0 memory, 1 written, 2 durable, 3 replicated."""

    def __post_init__(self) -> None:
        """Converts the values. :class:`InvalidArgument` for a wrong type or range."""
        for name, field in type(self).__dataclass_fields__.items():
            value = getattr(self, name)
            if value is None:
                value = field.default
            elif name in _CHOICES:
                choices = _CHOICES[name]
                value = choices[arguments.choice(value, name, choices)]
            elif name in _TIMES:
                value = arguments.seconds(value, name, _TIMES[name] / 1000)
            elif name == "dead_letter_expired":
                value = arguments.switch(value, name)
            elif "bytes" in name:
                value = arguments.size(value, name, U64)
            else:
                value = arguments.whole(value, name, _NUMBERS.get(name, U64))
            object.__setattr__(self, name, value)

    def to_bytes(self) -> bytes:
        """The options in 96 bytes."""
        return struct.pack(
            "<" + _LAYOUT,
            self.messages_max,
            self.bytes_max,
            milliseconds(self.lease, "lease"),
            milliseconds(self.wait_max, "wait_max"),
            self.deliveries_max,
            _WHEN_FULL.index(self.when_full),
            _LEVEL_NUMBERS[self.level],
            _PRIORITIES.index(self.priorities),
            bool(self.dead_letter_expired),
            milliseconds(self.ttl, "ttl", U64),
            milliseconds(self.backoff, "backoff"),
            milliseconds(self.backoff_max, "backoff_max"),
            milliseconds(self.dedup, "dedup"),
            self.dedup_max,
            milliseconds(self.keep, "keep", U64),
            self.keep_messages,
            self.keep_bytes,
            milliseconds(self.idle, "idle", U64),
            self.spread,
            _SPREAD_ORDERS.index(self.spread_order),
        )


def options_of(values: Mapping[str, Any]) -> Options:
    """Options from their names and values."""
    return Options(**values)


def read_options(fields: Fields) -> Options:
    """The options at the start of a describe's reply."""
    (
        messages_max,
        bytes_max,
        lease,
        wait_max,
        deliveries_max,
        when_full,
        _level,
        priorities,
        dead_letter_expired,
        ttl,
        backoff,
        backoff_max,
        dedup,
        dedup_max,
        keep,
        keep_messages,
        keep_bytes,
        idle,
        spread,
        spread_order,
    ) = fields.take(_LAYOUT)
    return Options(
        messages_max=messages_max,
        bytes_max=bytes_max,
        lease=lease / 1000,
        wait_max=wait_max / 1000,
        deliveries_max=deliveries_max,
        when_full=_WHEN_FULL[when_full],
        priorities=_PRIORITIES[priorities],
        dead_letter_expired=bool(dead_letter_expired),
        ttl=ttl / 1000,
        backoff=backoff / 1000,
        backoff_max=backoff_max / 1000,
        dedup=dedup / 1000,
        dedup_max=dedup_max,
        keep=keep / 1000,
        keep_messages=keep_messages,
        keep_bytes=keep_bytes,
        idle=idle / 1000,
        spread=spread,
        spread_order=_SPREAD_ORDERS[spread_order],
    )
