"""The options of a queue: as a patch, and in the 96 bytes that all servers know."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ringway.core import arguments
from ringway.core.arguments import U64, milliseconds
from ringway.core.fields import Fields
from ringway.core.tables import OPTIONS
from ringway.core.tables import OptionValues as OptionValues
from ringway.errors import InvalidArgument

WhenFull = Literal["reject", "drop-oldest", "hold"]
Priorities = Literal["strict", "weighted"]
SpreadOrder = Literal["relaxed", "per-key"]
Level = Literal["memory", "written", "durable", "replicated"]

DEDUP_IDS_SECONDS = 600
"""For how long a queue without ``dedup`` remembers a deduplication id."""

_WHEN_FULL: tuple[WhenFull, ...] = ("reject", "drop-oldest", "hold")
_PRIORITIES: tuple[Priorities, ...] = ("strict", "weighted")
_SPREAD_ORDERS: tuple[SpreadOrder, ...] = ("relaxed", "per-key")
_LEVEL_NUMBERS: dict[Level | None, int] = {
    None: 0,
    "written": 1,
    "durable": 2,
    "replicated": 3,
    "memory": 4,
}
_LAYOUT = "QQIIIBBBBQIIIIQQQQHB5x"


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
    """For how long a repeated put is not stored again. With 0, the queue remembers only
    deduplication ids, for ten minutes."""
    dedup_max: int = 0
    """The number of ids beyond which the oldest are forgotten early; 0 for no limit."""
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
    spread_order: SpreadOrder = "per-key"
    """The order of a spread queue."""
    level: Level | None = None
    """How safe messages are when a put returns. None leaves it to the server: replicated in a
    cluster, durable if it stores data, otherwise memory. A description has None, and
    ``stat()["level"]`` the number of the level: 0 memory, 1 written, 2 durable, 3 replicated."""

    def __post_init__(self) -> None:
        """Converts the values. :class:`InvalidArgument` for a wrong type or range."""
        for name, field in type(self).__dataclass_fields__.items():
            value = getattr(self, name)
            value = field.default if value is None else _checked(name, value)
            object.__setattr__(self, name, value)

    @property
    def dedup_ids(self) -> float:
        """For how long the queue remembers a deduplication id."""
        return self.dedup or DEDUP_IDS_SECONDS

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
            arguments.whole(self.spread, "spread", 0xFFFF),
            _SPREAD_ORDERS.index(self.spread_order),
        )


def options_of(values: Mapping[str, Any]) -> Options:
    """Options from their names and values."""
    return Options(**values)


def patch_of(values: Mapping[str, Any]) -> dict[str, Any]:
    """Arguments as the fields of a request. None stands for the default of the protocol."""
    patch = {}
    for name, given in values.items():
        if name not in OPTIONS:
            raise TypeError(f"{name!r} is no option of a queue: there are {', '.join(OPTIONS)}")
        option = OPTIONS[name]
        value = getattr(Options(), name, 0) if given is None else given
        if value is not None:
            value = _checked(name, value)
            is_time = option.kind == "time"
            patch[option.name] = milliseconds(value, name, option.most) if is_time else value
    return patch


def values_of(patch: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of a reply as arguments."""
    return {
        name: patch[option.name] / 1000 if option.kind == "time" else patch[option.name]
        for name, option in OPTIONS.items()
        if option.name in patch
    }


def only(patch: Mapping[str, Any], *, features: bool) -> dict[str, Any]:
    """The fields of job control, or the remaining ones."""
    names = {option.name for option in OPTIONS.values() if option.is_feature == features}
    return {name: value for name, value in patch.items() if name in names}


def _checked(name: str, value: Any) -> Any:
    """The value of an option. :class:`InvalidArgument` for a wrong type or range."""
    option = OPTIONS[name]
    match option.kind:
        case "count":
            value = arguments.whole(value, name, option.most)
        case "size":
            value = arguments.size(value, name, option.most)
        case "time":
            value = arguments.seconds(value, name, option.most / 1000)
        case "switch":
            value = arguments.switch(value, name)
        case "choice":
            value = option.words[arguments.choice(value, name, option.words)]
        case "queue":
            value = arguments.name(value, name) if value else ""
        case "rate" if not isinstance(value, str):
            if isinstance(value, bool) or not isinstance(value, int | float):
                raise InvalidArgument(f'{name} is {value!r}: pass a text such as "10/s"')
            value = f"{value}/s" if value else "0"
    return value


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
