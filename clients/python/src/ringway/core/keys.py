"""The keys of a dict as the texts that JSON needs, and the entry of a table that restores them.

    {"7": "a", "8": "b"}       "dict[int]"
    {"7": "a", "x": "b"}       {"7": "int"}

The first form of the entry is for keys of one type. The type of a key is that of its JSON form,
unless that is a text, and then the type that :mod:`ringway.core.typed` gives it, if any.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

_FORMS: dict[str, type] = {"int": int, "float": float, "bool": bool, "null": type(None)}


def write(key: object, form: object, name: str) -> tuple[str, str]:
    """The text and the type of a key, from its JSON form and its type as a value."""
    if isinstance(form, str):
        return str.__str__(form), name  # the value of an enum, and not its name
    for kind in ("bool", "int", "float", "null"):
        if isinstance(form, _FORMS[kind]):
            return json.dumps(form), f"{kind} {name}".strip()
    raise TypeError(f"the key {key!r} is no text, number, time, UUID or enum")


def entry(names: dict[str, str], count: int) -> str | dict[str, str]:
    """The entry for a dict with ``count`` keys, of which these have a type."""
    first, *others = set(names.values())
    return names if others or len(names) < count else f"dict[{first}]"


def is_entry(name: object) -> bool:
    """Whether an entry of a table describes keys."""
    return isinstance(name, dict) or (isinstance(name, str) and name.startswith("dict["))


def read(fields: dict[str, Any], entry: Any, typed: Callable[[Any, str], Any]) -> dict[Any, Any]:
    """The dict with its original keys. ``typed`` gives a JSON form its type."""
    if isinstance(entry, str):
        entry = dict.fromkeys(fields, entry.removeprefix("dict[").removesuffix("]"))
    return {_read_key(text, entry.get(text, ""), typed): it for text, it in fields.items()}


def _read_key(text: str, name: str, typed: Callable[[Any, str], Any]) -> Any:
    key: Any = text
    kind, _, rest = name.partition(" ")
    if kind in _FORMS:
        key, name = json.loads(text), rest
        if type(key) is not _FORMS[kind]:
            raise ValueError(f"it has the key {text!r}")
    return typed(key, name) if name else key
