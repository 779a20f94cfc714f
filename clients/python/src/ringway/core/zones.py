"""The zones of the times in a model of pydantic, whose own JSON has only their offsets.

A time is written with the name of its zone, as it is outside of a model. Aliases and serializers
give the JSON another shape than the model, so times are matched by their values, and equal ones by
their order.
"""

from __future__ import annotations

import dataclasses
import re
from collections import defaultdict, deque
from collections.abc import Callable
from datetime import datetime
from operator import is_
from typing import Any

from ringway.core.scalars import SCALARS

_DATETIME = SCALARS["datetime"]
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d))(\[[^]]+])?")


def named(form: Any, model: Any) -> Any:
    """The JSON form of a model with the names of its zones; the same object if it has none."""
    texts = defaultdict[str, deque[str]](deque)

    def note(value: Any) -> Any:
        if isinstance(value, datetime) and value.tzinfo:
            texts[value.isoformat()].append(_DATETIME.write(value))
        return value

    def name(value: Any) -> Any:
        same = isinstance(value, str) and texts.get(value.replace("Z", "+00:00"))
        return text if same and (text := same.popleft()).endswith("]") else value

    _replace(model, note)
    return _replace(form, name) if texts else form


def read(form: Any, validate: Callable[[Any], Any]) -> Any:
    """Makes a model. Only the texts that it refuses lose their zones, since others are no times."""
    try:
        return validate(form)
    except ValueError as error:
        inputs = (it.get("input") for it in getattr(error, "errors", list)())
        if not (refused := {it for it in inputs if isinstance(it, str) and _TIME.fullmatch(it)}):
            raise
    times = defaultdict[str, deque[datetime]](deque)

    def strip(value: Any) -> Any:
        found = isinstance(value, str) and _TIME.fullmatch(value)
        if not found or (found[2] and value not in refused):
            return value
        try:
            times[_DATETIME.read(found[1]).isoformat()].append(_DATETIME.read(value))
        except (ValueError, LookupError, OSError):  # such as an unknown zone
            return value
        return found[1]

    def restore(value: Any) -> Any:
        same = isinstance(value, datetime) and times.get(value.isoformat())
        return same.popleft() if same else value

    return _replace(validate(_replace(form, strip)), restore)


def _replace(value: Any, change: Callable[[Any], Any]) -> Any:
    """Passes all innermost values through a function. Models and dataclasses change in place."""
    kind = type(value)
    if isinstance(value, dict):
        items = list(value.items())
        if (new := _replace(items, change)) is items:
            return value
        (copy := value.copy()).clear()
        copy.update(dict(new))
        return copy
    if isinstance(value, list | tuple | set | frozenset | deque):
        new = [_replace(item, change) for item in value]
        return value if all(map(is_, new, value)) else getattr(kind, "_make", kind)(new)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(value)]
    elif not (names := list(getattr(kind, "model_fields", ()))):
        return change(value)
    for name in names:
        old = getattr(value, name, None)
        if (new := _replace(old, change)) is not old:
            object.__setattr__(value, name, new)
    return value
