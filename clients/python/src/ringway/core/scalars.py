"""Times, UUIDs and decimals as the texts that other languages use for them: ISO 8601 and digits."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

_DURATION = re.compile(r"(-?)P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,6}))?S)?)?")


class Scalar(NamedTuple):
    """A class whose values are written as texts."""

    kind: type
    write: Callable[[Any], str]
    read: Callable[[str], Any]


def _write_zoned(value: datetime | time) -> str:
    """Adds the name of the zone as RFC 9557 does, since an offset lacks the zone's rules."""
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    if isinstance(value, time) and value.tzinfo and not zone and value.utcoffset() is None:
        raise ValueError(f"the zone of {value!r} has neither a name nor an offset")
    return value.isoformat() + (f"[{zone}]" if zone else "")


def _split_zone(text: str) -> tuple[str, ZoneInfo | None]:
    clock, _, zone = text.removesuffix("]").partition("[")
    return clock.replace("Z", "+00:00"), ZoneInfo(zone) if zone else None


def _read_datetime(text: str) -> datetime:
    clock, zone = _split_zone(text)
    value = datetime.fromisoformat(clock)
    if zone is None:
        return value
    # The offset says which of two equal times is meant when daylight saving ends.
    for fold in (0, 1):
        zoned = value.replace(tzinfo=zone, fold=fold)
        if value.tzinfo is None or zoned.utcoffset() == value.utcoffset():
            return zoned
    return value.astimezone(zone)


def _read_time(text: str) -> time:
    clock, zone = _split_zone(text)
    value = time.fromisoformat(clock)
    return value.replace(tzinfo=zone) if zone else value


def _write_timedelta(value: timedelta) -> str:
    sign, value = "-" if value.days < 0 else "", abs(value)
    fraction = f".{value.microseconds:06}".rstrip("0") if value.microseconds else ""
    return f"{sign}P{value.days}DT{value.seconds}{fraction}S"


def _read_timedelta(text: str) -> timedelta:
    if not (found := _DURATION.fullmatch(text)):
        raise ValueError(f"{text!r} is no duration such as 'P1DT30S'")
    sign, *wholes, fraction = found.groups("0")
    days, hours, minutes, seconds = map(int, wholes)
    value = timedelta(days, seconds, int(fraction.ljust(6, "0")), minutes=minutes, hours=hours)
    return -value if sign else value


SCALARS = {
    "datetime": Scalar(datetime, _write_zoned, _read_datetime),
    "date": Scalar(date, date.isoformat, date.fromisoformat),
    "time": Scalar(time, _write_zoned, _read_time),
    "timedelta": Scalar(timedelta, _write_timedelta, _read_timedelta),
    "uuid": Scalar(UUID, str, UUID),
    "decimal": Scalar(Decimal, str, Decimal),
}
"""By their names in payloads."""
NAMES = {scalar.kind: name for name, scalar in SCALARS.items()}
_HOMES = {"uuid": "uuid.UUID", "decimal": "decimal.Decimal"}
_BY_PATH = {_HOMES.get(name, f"datetime.{name}"): name for name in SCALARS}


def name_of(kind: type) -> str | None:
    """The name of the scalar of which a class is a subclass, unless it is an enum.

    This compares names, since freezegun replaces the classes in the modules that have them.
    """
    paths = (f"{base.__module__}.{base.__name__}" for base in kind.__mro__)
    return None if issubclass(kind, Enum) else next(filter(None, map(_BY_PATH.get, paths)), None)
