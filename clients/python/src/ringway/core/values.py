"""Reads values from texts as the server and the command line do.

The tests of both read the same table of examples. A ``ValueError`` says what to write instead.
"""

from __future__ import annotations

import re
from datetime import datetime, timezone

_SECONDS = {
    unit: seconds
    for units, seconds in {
        "ns nsec nanos": 1e-9,
        "us µs usec": 1e-6,
        "ms msec millis": 1e-3,
        "s sec secs second seconds": 1,
        "m min mins minute minutes": 60,
        "h hr hrs hour hours": 3600,
        "d day days": 86_400,
        "w wk wks week weeks": 604_800,
        "month months": 2_630_016,
        "y yr yrs year years": 31_557_600,
    }.items()
    for unit in units.split()
}
_BYTES = {"b": 1} | {
    letter + ending: base**power
    for power, letter in enumerate("kmgtpe", 1)
    for ending, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}
_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_AMOUNT = rf"({_NUMBER})\s*([a-zA-Zµ]+)"


def duration(text: str) -> float:
    """Seconds, from ``1.5h`` or ``1m 30s``. A bare number is seconds, as in all arguments."""
    if re.fullmatch(_NUMBER, text.strip()):
        return float(text)
    parts = re.findall(_AMOUNT, text)
    units = [unit for _, unit in parts]
    # "1H30M" can only mean minutes.
    if any(unit == "M" and units[at - 1 : at] != ["H"] for at, unit in enumerate(units)):
        raise _refusal(text, "it is ambiguous, so write m for minutes or month for months")
    is_whole = parts and not re.sub(_AMOUNT, "", text).strip()
    if not is_whole or any(unit.lower() not in _SECONDS for unit in units):
        raise _refusal(text, 'pass a number of seconds, or a text like "5s"')
    return sum(float(number) * _SECONDS[unit.lower()] for number, unit in parts)


def size(text: str) -> int:
    """Bytes, from ``4096``, ``64KiB`` or ``1.5GB``."""
    found = re.fullmatch(_AMOUNT, _plain(text))
    if found is None or found[2].lower() not in _BYTES:
        return count(text)
    number = float(found[1]) if "." in found[1] else int(found[1])
    return int(number * _BYTES[found[2].lower()])


def count(text: str) -> int:
    """A whole number from 0 on: ``10000``, ``10_000``, ``1e4``, ``10000.0``."""
    plain = _plain(text).removeprefix("+")
    if plain.isdecimal():
        return int(plain)
    # In many countries "10.000" is ten thousand.
    if re.fullmatch(r"0*[1-9][0-9]{0,2}\.000", plain):
        raise _refusal(text, "it is ambiguous, so write the number without a point")
    if re.fullmatch(rf"{_NUMBER}([eE][-+]?[0-9]+)?", plain):
        number = float(plain)
        if number.is_integer() and number <= 2**53:
            return int(number)
    raise _refusal(text, "pass a whole number")


def switch(text: str) -> bool:
    """Yes or no."""
    word = text.strip().lower()
    if word in ("true", "yes", "on", "1", "t", "y"):
        return True
    if word in ("false", "no", "off", "0", "f", "n"):
        return False
    raise _refusal(text, "pass True or False")


def moment(text: str) -> datetime:
    """A time. Without a zone it is refused unless local time and UTC agree on it."""
    # The name of a zone may follow its offset, as in the results of tasks.
    unnamed = re.sub(r"([Zz]|[+-]\d\d:\d\d)\[[^\[]*\]$", r"\1", text.strip())
    try:
        time = datetime.fromisoformat(re.sub("[Zz]$", "+00:00", unnamed))
    except ValueError:
        remedy = "pass a datetime, or a text such as 2030-12-31T23:59:00+00:00"
        raise _refusal(text, remedy) from None
    if time.tzinfo is None and time.timestamp() != time.replace(tzinfo=timezone.utc).timestamp():
        raise _refusal(text, "it may be local time or UTC, so add its zone, such as Z or +01:00")
    return time


def _plain(text: str) -> str:
    return re.sub(r"(?<=[0-9])_(?=[0-9])", "", text.strip())


def _refusal(text: str, remedy: str) -> ValueError:
    cause = ", which has a no-break space" if re.search("[\xa0\u2007\u202f]", text) else ""
    return ValueError(f"{text!r}{cause}: {remedy}")
