"""Models of pydantic 2 as JSON. Only a program that has imported pydantic can have one."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from functools import reduce
from operator import getitem
from typing import Any

from ringway.core import zones

Path = tuple[Any, ...]
"""The keys and indexes that lead to a value."""


def is_model(kind: Any) -> bool:
    """Whether this is the class of a model."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    is_class = base and issubclass(type(kind), type)
    return bool(is_class and base in kind.__mro__ and hasattr(base, "model_dump_json"))


def write(model: Any) -> tuple[Any, list[Path]]:
    """The JSON form of a model, and the fields in it that were not set and have their defaults.

    Raises ValueError if reading would give other values.
    """
    for by_alias in (True, False):
        plain = json.loads(model.model_dump_json(by_alias=by_alias, round_trip=True))
        # A validator that parses a time itself may not accept the name of a zone.
        for form in zones.named(plain, model), plain:
            with suppress(ValueError):
                if _fields(read(type(model), form)) == _fields(model):
                    return form, _defaults(model, form, by_alias)
    raise ValueError(
        f"this {type(model).__name__} differs from the one that pydantic makes of its JSON, for"
        " example in a secret, an excluded field or a field without a type"
    )


def read(kind: Any, form: Any) -> Any:
    """Validates the JSON form of a model. Raises ValueError if it does not fit."""
    return zones.read(form, lambda it: kind.model_validate_json(json.dumps(it)))


def _defaults(model: Any, form: Any, by_alias: bool) -> list[Path]:
    """The unset fields that reading can leave out. A factory would give its field a new value."""
    given = model.model_dump_json(by_alias=by_alias, round_trip=True, exclude_unset=True)
    unset = list(_missing(form, zones.named(json.loads(given), model), ()))
    for paths in [it for it, _ in unset], [it for it, value in unset if value is None]:
        sparse: Any = deepcopy(form) if paths else None
        for *way, last in paths:
            del reduce(getitem, way, sparse)[last]
        with suppress(ValueError):
            if not paths or _fields(read(type(model), sparse)) == _fields(model):
                return paths
    return []


def _missing(whole: Any, part: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    if isinstance(whole, dict) and isinstance(part, dict):
        for key, value in whole.items():
            if key in part:
                yield from _missing(value, part[key], (*path, key))
            else:
                yield (*path, key), value
    elif isinstance(whole, list) and isinstance(part, list):
        for index, (value, other) in enumerate(zip(whole, part, strict=False)):
            yield from _missing(value, other, (*path, index))


def _fields(model: Any) -> tuple[object, ...]:
    return *(getattr(model, name) for name in type(model).model_fields), model.model_extra
