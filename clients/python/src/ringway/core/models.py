"""Models of pydantic 2 as JSON. Only a program that has imported pydantic can have one."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from typing import Any

from ringway.core import zones

Path = tuple[Any, ...]
"""The keys and indexes that lead to a value."""


@dataclass(slots=True)
class Unset:
    """In a JSON form, the value of a field that was not set. It is the default of the producer."""

    value: Any


def is_model(kind: Any) -> bool:
    """Whether this is the class of a model."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    is_class = base and issubclass(type(kind), type)
    return bool(is_class and base in kind.__mro__ and hasattr(base, "model_dump_json"))


def write(model: Any) -> tuple[Any, list[Path]]:
    """The JSON form of a model, and the fields in it that were not set.

    Raises ValueError if reading would give other values.
    """
    for by_alias in (True, False):
        plain = json.loads(model.model_dump_json(by_alias=by_alias, round_trip=True))
        # A validator that parses a time itself may not accept the name of a zone.
        for form in zones.named(plain, model), plain:
            with suppress(ValueError):
                if _fields(read(type(model), form, is_exact=True)) == _fields(model):
                    return form, _unset(model, form, by_alias)
    raise ValueError(
        f"this {type(model).__name__} differs from the one that pydantic makes of its JSON, for"
        " example in a secret, a private attribute, an excluded field or a field without a type"
    )


def read(kind: Any, form: Any, is_exact: bool = False) -> Any:
    """Validates the JSON form of a model. Raises ValueError if it does not fit.

    A form that ``is_exact`` comes from :func:`write`, so a field that the class would drop shows
    that another version has written it.
    """
    plain = json.loads(json.dumps(form, default=_value_of))
    model = zones.read(plain, lambda it: kind.model_validate_json(json.dumps(it)))
    if is_exact:
        _align(model, form)
    return model


def lacks_field(model: Any, form: Any) -> str:
    """Names a field of a JSON form that the model which was made of it has dropped."""
    try:
        _align(model, form)
    except ValueError as why:
        return str(why)
    return ""


def _value_of(unset: object) -> Any:
    if not isinstance(unset, Unset):
        raise TypeError(f"it has a value of the type {type(unset).__name__}")
    return unset.value


def _align(value: Any, form: Any, is_set: bool = True) -> None:
    """Makes the fields unset again that the form marks, and refuses set ones that were dropped."""
    if isinstance(form, Unset):
        form, is_set = form.value, False
    if getattr(type(value), "__pydantic_root_model__", False):
        _align(value.root, form, is_set)
    elif isinstance(form, dict) and is_model(type(value)):
        names = _names(type(value))
        for key, item in form.items():
            is_given = is_set and not isinstance(item, Unset)
            # A model ignores the name of a field that has an alias, unless it is told otherwise.
            if (name := names.get(key)) and (name in value.model_fields_set or not is_given):
                _align(getattr(value, name), item, is_set)
                if not is_given:
                    value.model_fields_set.discard(name)
            elif is_given and not _has_own_form(type(value)):
                raise ValueError(f"{type(value).__name__} has no field {key}")
    elif isinstance(form, dict) and isinstance(value, dict):
        _align(list(value.values()), list(form.values()), is_set)
    elif isinstance(form, dict) and is_dataclass(value):
        if is_set and len(form) > len(fields(value)):
            for key, item in form.items():
                if not hasattr(value, key) and not isinstance(item, Unset):
                    raise ValueError(f"{type(value).__name__} has no field {key}")
        _align([getattr(value, key, None) for key in form], list(form.values()), is_set)
    elif isinstance(form, list) and isinstance(value, list | tuple | deque):
        for inner, item in zip(value, form, strict=False):
            _align(inner, item, is_set)


def _names(kind: Any) -> dict[str, str]:
    """The names of a model's fields, by the keys that they can have in JSON."""
    names = {name: name for name in kind.model_fields}
    for name, field in kind.model_fields.items():
        accepted = getattr(field.validation_alias, "choices", [field.validation_alias])
        names |= {it: name for it in (field.serialization_alias, *accepted) if isinstance(it, str)}
    return names


def _has_own_form(kind: Any) -> bool:
    """Whether a model decides by itself what further keys mean."""
    own = kind.__pydantic_decorators__
    converts = any(it.info.mode != "after" for it in own.model_validators.values())
    return bool("extra" in kind.model_config or converts or own.model_serializers)


def _unset(model: Any, form: Any, by_alias: bool) -> list[Path]:
    given = model.model_dump_json(by_alias=by_alias, round_trip=True, exclude_unset=True)
    return list(_missing(form, zones.named(json.loads(given), model), ()))


def _missing(whole: Any, part: Any, path: Path) -> Iterator[Path]:
    if isinstance(whole, dict) and isinstance(part, dict):
        for key, value in whole.items():
            if key in part:
                yield from _missing(value, part[key], (*path, key))
            else:
                yield (*path, key)
    elif isinstance(whole, list) and isinstance(part, list):
        for index, (value, other) in enumerate(zip(whole, part, strict=False)):
            yield from _missing(value, other, (*path, index))


def _fields(model: Any) -> tuple[object, ...]:
    values = (getattr(model, name) for name in type(model).model_fields)
    return *values, model.model_extra, model.__pydantic_private__
