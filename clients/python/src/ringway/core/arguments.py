"""Converts arguments of callers to values of the protocol, and refuses unclear ones.

Each error names the argument and what to pass instead, before anything is sent.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from math import inf, isnan
from typing import Any, TypeVar
from uuid import UUID

from ringway.core import values
from ringway.errors import InvalidArgument

T = TypeVar("T")
Text = bytes | str
Seconds = float | timedelta
Label = str | int | UUID
"""The id or the tenant of a job."""

U32 = 0xFFFF_FFFF
U64 = 0xFFFF_FFFF_FFFF_FFFF
LATEST_SECONDS = 1e10
"""The latest time of a message that the server accepts, in the year 2286."""
_TEXTS = str, bytes, bytearray, memoryview
"""Python iterates over these, but each is one value."""
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
_MILLISECONDS_FROM = 1e11
"""A larger time of day must be in milliseconds: in seconds it would be after the year 5000."""


def seconds(value: object, name: str, most: float = U32 / 1000) -> float:
    """A length of time: a number of seconds, a ``timedelta``, or a text such as ``"5s"``.

    None means that nothing was set, which is 0.
    """
    if value is None:
        return 0
    if isinstance(value, timedelta):
        value = value.total_seconds()
    elif isinstance(value, str):
        value = _read(values.duration, value, name)
    elif isinstance(value, datetime):
        raise InvalidArgument(f"{name} is a length of time in seconds, not a time of day")
    found = _number(value, name, "a number of seconds or a timedelta")
    if isnan(found) or found < 0:
        raise InvalidArgument(f"{name} is {found}: pass a number of seconds from 0 on")
    if found > most:
        raise InvalidArgument(f"{name} is {found} seconds: the most is {most:.0f}")
    return found


def forever(value: object, name: str) -> float:
    """A length of time, or infinity."""
    if value is None:
        raise InvalidArgument(f'{name} is None: leave it out, or pass float("inf") for no limit')
    return seconds(value, name, inf)


def milliseconds(value: object, name: str, most: int = U32) -> int:
    """A length of time in milliseconds, at least 1 unless it is 0."""
    found = seconds(value, name, most / 1000)
    return max(round(found * 1000), 1 if found > 0 else 0)


def moment(value: object, name: str) -> int:
    """A time of day in milliseconds since 1970: a ``datetime``, its text, or seconds since 1970."""
    if isinstance(value, str):
        value = _read(values.moment, value, name)
    if isinstance(value, datetime):
        value = min(max(timestamp(value), 0), LATEST_SECONDS)
    if isinstance(value, timedelta):
        raise InvalidArgument(f"{name} is a time of day: a timedelta from now on is a delay")
    found = _number(value, name, "a datetime, or seconds since 1970")
    if not 0 <= found < _MILLISECONDS_FROM:
        raise InvalidArgument(
            f"{name} is {found}: pass a datetime, or seconds (not milliseconds) since 1970"
        )
    return round(found * 1000)


def timestamp(value: datetime) -> float:
    """Seconds since 1970, also for ``datetime.min`` and ``datetime.max``."""
    try:
        return value.timestamp()
    except (ValueError, OverflowError, OSError):  # the local zone has no offset for such a time
        return value.replace(tzinfo=timezone.utc).timestamp()


def whole(value: Any, name: str, most: int = U32, least: int = 0) -> int:
    """A whole number."""
    if isinstance(value, str):
        value = _read(values.count, value, name)
    if isinstance(value, float | Decimal) and value == value // 1:
        value = int(value)
    try:
        found = operator.index(value)
    except TypeError:
        found = None
    if found is None or isinstance(value, bool):
        raise InvalidArgument(f"{name} is {_shown(value)}: pass a whole number")
    if not least <= found <= most:
        raise InvalidArgument(f"{name} is {found}: pass a number from {least} to {most}")
    return found


def size(value: object, name: str, most: int = U32) -> int:
    """A number of bytes, or a text such as ``"64KiB"``."""
    return whole(_read(values.size, value, name) if isinstance(value, str) else value, name, most)


def switch(value: object, name: str) -> bool:
    """Yes or no. The text ``"false"`` is no."""
    return _read(values.switch, value, name) if value and isinstance(value, str) else bool(value)


def text(value: object, name: str) -> bytes:
    """Bytes unchanged, text as UTF-8, and whole numbers and UUIDs as text."""
    if isinstance(value, str):
        return _encoded(value, name)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, int | UUID) and not isinstance(value, bool):
        return str(value).encode()
    raise InvalidArgument(f"{name} is {_shown(value)}: pass bytes or text")


def secret(value: object, name: str) -> bytes:
    """Like :func:`text`, but an error does not show the value."""
    if isinstance(value, (*_TEXTS, int, UUID)):
        return text(value, name)
    raise InvalidArgument(f"{name} is a {type(value).__name__}: pass bytes or text")


def payload(value: object, name: str = "payload") -> bytes:
    """The payload of a message: bytes, or text as UTF-8."""
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        return _encoded(value, name)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    remedy = "pass bytes or text"
    if isinstance(value, Mapping):
        remedy = "pass text, such as json.dumps(...) makes of it"
    elif isinstance(value, int | float | Decimal | UUID):
        remedy = "pass str(...) of it"
    elif hasattr(value, "__fspath__"):
        remedy = 'pass open(path, "rb") to send what the file has'
    elif hasattr(value, "read"):
        remedy = "pass what its read() returns; only put() and call() take a file"
    elif isinstance(value, Iterable):
        remedy = "put_many() puts several messages"
    elif hasattr(value, "payload"):
        remedy = "put_many([message]) puts a NewMessage, and put(message.payload) a Message again"
    raise InvalidArgument(f"{name} is {_shown(value)}: {remedy}")


def name(value: object, what: str = "name") -> str:
    """The name of a queue, a group or a header, or a pattern of names."""
    if isinstance(value, bytes):
        value = value.decode("utf-8", "replace")
    if not isinstance(value, str):
        raise InvalidArgument(f"{what} is {_shown(value)}: pass text")
    _encoded(value, what)
    return value


def label(value: object, what: str) -> str:
    """An id or a tenant: a text, a whole number or a UUID."""
    try:
        encoded = text(value, what)
        found = encoded.decode()
    except (InvalidArgument, UnicodeDecodeError):
        encoded, found = b"", ""
    if not 0 < len(encoded) < 256 or _CONTROL.search(found):
        raise InvalidArgument(
            f"{what} is {_shown(value)}: pass a text of 1 to 255 bytes without control characters"
        )
    return found


def new_id(value: object) -> str:
    """The id of a job that is to be put."""
    found = label(value, "id")
    if found.startswith("@"):
        raise InvalidArgument(f"id is {found!r}: only the server's own ids begin with '@'")
    return found


def choice(value: object, what: str, choices: Sequence[T]) -> int:
    """The position of a word among its choices. Case, and '-' or '_', make no difference."""
    wanted = value.strip().lower().replace("_", "-") if isinstance(value, str) else value
    if wanted not in choices:
        known = ", ".join(repr(one) for one in choices)
        raise InvalidArgument(f"{what} is {_shown(value)}: pass one of {known}")
    return choices.index(wanted)


def pairs(value: object, what: str) -> list[tuple[str, bytes]]:
    """Headers: a dictionary, or pairs of a name and a value. None for no headers."""
    if value is None:
        return []
    found: Any = value.items() if isinstance(value, Mapping) else value
    try:
        split = [_pair(one) for one in found]
    except (TypeError, ValueError):
        raise InvalidArgument(
            f"{what} is {_shown(value)}: pass a dictionary, or pairs of name and value"
        ) from None
    return [(name(key, f"a name in {what}"), text(one, f"{what}[{key!r}]")) for key, one in split]


def sequences(value: Any) -> list[int]:
    """Sequences of messages: several, or one as a number or a text."""
    is_one = isinstance(value, _TEXTS) or not isinstance(value, Iterable)
    return [whole(one, "a sequence", U64) for one in ([value] if is_one else value)]


def _pair(value: Any) -> tuple[object, object]:
    if isinstance(value, _TEXTS):
        raise TypeError("two characters are no name and value")
    key, one = value
    return key, one


def _read(read: Callable[[str], T], value: str, name: str) -> T:
    try:
        return read(value)
    except ValueError as error:
        raise InvalidArgument(f"{name} is {error}") from None


def _number(value: Any, name: str, wanted: str) -> float:
    if type(value) in (int, float):
        return float(value)
    if isinstance(value, bool | str | bytes) or not hasattr(value, "__float__"):
        raise InvalidArgument(f"{name} is {_shown(value)}: pass {wanted}")
    return float(value)


def _encoded(value: str, name: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(
            f"{name} has characters that UTF-8 cannot carry: pass bytes instead"
        ) from None


def _shown(value: object) -> str:
    """A value for an error message: its type, and the value itself if that is short."""
    if value is None or isinstance(value, bool):
        return repr(value)
    written = repr(value)
    return f"a {type(value).__name__}" + (f" ({written})" if len(written) <= 40 else "")
