"""Python values as plain JSON, and a table that has the types which JSON lacks.

    {"due": "2026-03-01", "order": {"total": "9.90"}}
    {"/due": "date", "/order": "shop.orders:Order", "/order/total": "decimal"}

The keys of the table are JSON pointers. It stands beside the value, so no dict of a user can be
mistaken for a type. Reading imports no module and calls no constructor of a dataclass: a class
must be a dataclass, an enum, a named tuple or a model of pydantic, in a module that the process
has imported already.
A class ends with ``?`` if its values equal their JSON forms, which serve a process that lacks it.
The fields of a named tuple follow, as in ``shop:Point?(x,y)``, so that such a process can make a
class like it. The arguments of a generic model follow as a JSON list of such names.
:mod:`ringway.core.keys` has the entries for dicts whose keys are no plain texts.
"""

from __future__ import annotations

import dataclasses
import json
import os
import sys
from collections import namedtuple
from enum import Enum
from functools import cached_property, lru_cache, reduce
from math import isfinite
from operator import or_
from types import FunctionType, UnionType
from typing import Any, Union, get_args, get_origin

from ringway.core import keys, models, scalars
from ringway.core.scalars import NAMES, SCALARS

Types = dict[str, Any]

_FOLD = "+fold"
"""Marks the second of two equal times at the end of daylight saving, which ISO 8601 cannot."""
_UNSET = "unset"
"""Marks a field of a model that was not set. Its value is the default of the producer."""
_PLAIN = frozenset({str, int, bool, type(None)})
_TYPE_ARGUMENTS: tuple[Any, ...] = (*_PLAIN, *NAMES, float, list, dict, Any, Union, UnionType)
"""What a generic model can have as arguments, besides the supported classes."""
MISFITS = ValueError, TypeError, LookupError, ArithmeticError, AttributeError, OSError


def write(value: Any, path: str, types: Types, keeps_tuples: bool = False) -> Any:
    """The JSON form of the value at ``path``. Adds to ``types``.

    Raises TypeError or ValueError if reading would give something else. A tuple becomes a list, as
    it does in JSON, unless it is in a dataclass or a named tuple, which must stay equal.
    """
    kind = type(value)
    if kind in _PLAIN:
        return value
    if name := NAMES.get(kind):
        types[path] = name + _FOLD * getattr(value, "fold", 0)
        return SCALARS[name].write(value)
    if kind not in (dict, list, tuple, float) and (name := scalars.name_of(kind)):
        types[path] = name = name + _FOLD * getattr(value, "fold", 0)
        if read_scalar(text := SCALARS[name.removesuffix(_FOLD)].write(value), name) != value:
            raise TypeError(f"it has a {kind.__name__} that differs from its {name} {text}")
        return text
    if kind not in (dict, list, tuple, float) and is_supported(kind):
        is_optional = isinstance(value, str | int | float | tuple)
        is_found = kind in _classes_named(name := _name_of(kind))
        if isinstance(value, tuple) and not isinstance(value, Enum):
            name = name if is_found else f":{kind.__name__}"
            types[path] = f"{name}?({','.join(kind._fields)})"
            return _write_items(value, path, types, True)
        if is_found:
            types[path] = name + "?" * is_optional
            return _write_object(value, path, types)
        if not is_optional:
            raise TypeError(f"other processes cannot find {name}: define it at a module's top")
    if kind not in (dict, list, tuple, float) and dataclasses.is_dataclass(kind):
        raise TypeError(f"it has a value of the type {kind.__name__}")  # its fields would be lost
    if kind not in (dict, list, tuple, float) and (plain := evaluated(value)) is not value:
        return write(plain, path, types, keeps_tuples)
    if isinstance(value, dict):
        return _write_dict(value, path, types, keeps_tuples)
    if isinstance(value, list | tuple):
        if keeps_tuples and isinstance(value, tuple):
            types[path] = "tuple"
        return _write_items(value, path, types, keeps_tuples)
    if isinstance(value, float) and not isfinite(value):
        raise ValueError(f"it has the number {value}")
    if issubclass(kind, str | int | float):  # a proxy can pass isinstance, and is no JSON
        return value
    raise TypeError(f"it has a value of the type {kind.__name__}")


def read(value: Any, types: object, unknown_fields: list[str] | None = None) -> Any:
    """Gives a JSON value its types, in place. Raises ValueError if they do not fit.

    ``unknown_fields`` gets the fields of the writer's dataclasses that those of this process lack.
    """
    if not isinstance(types, dict):
        raise ValueError("the types are no object")
    root = {"": value}
    # A value inside of an object has the longer path, and so comes before that object.
    for path in sorted(types, key=len, reverse=True):
        try:
            holder, key = _locate(root, path)
            if types[path] == _UNSET and path and isinstance(holder, dict):
                holder[key] = models.Unset(holder[key])
            else:
                holder[key] = _read_one(holder[key], types[path], unknown_fields)
        except (*MISFITS, RecursionError) as why:
            raise ValueError(f"{path or 'the value'} is no {types[path]}: {why}") from None
    return root[""]


def read_scalar(text: Any, name: str) -> Any:
    """The time, UUID or decimal in a text."""
    value = SCALARS[name.removesuffix(_FOLD)].read(_expect(text, str))
    return value.replace(fold=1) if name.endswith(_FOLD) else value


def read_object(value: Any, kind: Any) -> Any:
    """An instance of a supported class, from its JSON form whose parts have their types."""
    if models.is_model(kind):
        return models.read(kind, value)
    if issubclass(kind, Enum):
        return kind(value) if _has_plain_values(kind) else kind[value]
    if issubclass(kind, tuple):
        return _read_named_tuple(kind, _expect(value, list))
    return _read_dataclass(kind, _expect(value, dict))


def is_supported(kind: Any) -> bool:
    """Whether an instance of a class is only data."""
    if not isinstance(kind, type) or hasattr(kind, "__del__"):
        return False
    if issubclass(kind, Enum) or (issubclass(kind, tuple) and hasattr(kind, "_field_defaults")):
        return True
    is_dataclass = kind.__new__ is object.__new__ and dataclasses.is_dataclass(kind)
    return is_dataclass or models.is_model(kind)


def evaluated(value: Any) -> Any:
    """The value behind a lazy object or a lazy translation of Django, or else the value itself."""
    if lazy := sys.modules.get("django.utils.functional"):
        if issubclass(type(value), lazy.LazyObject):
            _, (wrapped,) = lazy.LazyObject.__reduce__(value)
            return evaluated(wrapped)
        if issubclass(type(value), lazy.Promise):
            return evaluated(getattr(value, "_proxy____cast", value.__str__)())
    return value


def step(key: object) -> str:
    """The part of a JSON pointer for a key."""
    return "/" + str(key).replace("~", "~0").replace("/", "~1")


def _write_items(items: Any, path: str, types: Types, keeps_tuples: bool) -> list[Any]:
    return [
        item if type(item) in _PLAIN else write(item, f"{path}/{at}", types, keeps_tuples)
        for at, item in enumerate(items)
    ]


def _write_dict(fields: Any, path: str, types: Types, keeps_tuples: bool) -> dict[str, Any]:
    written, names = {}, {}
    for key, item in fields.items():
        if type(key) is not str:
            own: Types = {}
            key, name = keys.write(key, write(key, "", own), own.get("", ""))
            if name:
                names[key] = name
        if key in written:
            raise ValueError(f"two keys of a dict have the text {key!r}")
        is_plain = type(item) in _PLAIN
        written[key] = item if is_plain else write(item, path + step(key), types, keeps_tuples)
    if names:
        types[path] = keys.entry(names, len(written))
    return written


def _write_object(value: Any, path: str, types: Types) -> Any:
    kind: Any = type(value)
    if isinstance(value, Enum):
        return value.value if _has_plain_values(kind) else value.name
    if models.is_model(kind):
        form, defaults = models.write(value)
        for way in defaults:
            types[path + "".join(step(str(it)) for it in way)] = _UNSET
        return form
    try:
        fields = {it.name: getattr(value, it.name) for it in dataclasses.fields(value)}
    except AttributeError as error:
        raise ValueError(str(error)) from None
    # The attributes that __post_init__ has added belong to the value too.
    for name, item in getattr(value, "__dict__", {}).items():
        is_derived = isinstance(getattr(kind, name, None), cached_property)
        if name not in fields and name != "__orig_class__" and not is_derived:
            _check_attribute(kind, name)
            if path.startswith(("/args/", "/kwargs/")) and name not in attribute_names(kind):
                raise ValueError(f"{kind.__name__}.{name} is no field, so a pool would refuse it")
            fields[str.__str__(name)] = item
    return _write_dict(fields, path, types, True)


def _locate(root: dict[str, Any], path: str) -> tuple[Any, Any]:
    """The list or dict that has the value at a path, and its index or key there."""
    first, *parts = path.split("/")
    holder: Any = root
    key: Any = first
    for part in parts:
        holder = holder[key]
        if type(holder) not in (list, dict):
            raise LookupError("there is no such value")
        key = int(part) if type(holder) is list else part.replace("~1", "/").replace("~0", "~")
    return holder, key


def _read_one(value: Any, name: str, unknown_fields: list[str] | None = None) -> Any:
    if keys.is_entry(name):
        return keys.read(_expect(value, dict), name, _read_one)
    if name.removesuffix(_FOLD) in SCALARS:
        return read_scalar(value, name)
    if name == "tuple":
        return tuple(_expect(value, list))
    name, has_fields, fields = name.removesuffix(")").partition("?(")
    kinds = _classes_named(name.removesuffix("?"))
    if has_fields and not kinds:
        kinds = [_named_tuple_like(name.partition(":")[2], fields)]
    if not kinds:
        if name.endswith("?"):
            return value
        raise LookupError(
            "this process has imported no such dataclass, enum or named tuple: import its module"
        )
    if models.is_model(kinds[0]):
        return models.read(kinds[0], value, is_exact=True)
    if (
        unknown_fields is not None
        and type(value) is dict
        and hasattr(kinds[0], "__dataclass_fields__")
    ):
        unknown = value.keys() - attribute_names(kinds[0])
        unknown_fields += [f"{name.partition(':')[2]}.{it}" for it in sorted(unknown)]
    return read_object(value, kinds[0])


def _read_named_tuple(kind: Any, items: list[Any]) -> Any:
    if len(items) > len(kind._fields):
        raise ValueError(f"it has {len(items)} fields")
    defaults = [kind._field_defaults[name] for name in kind._fields[len(items) :]]
    return tuple.__new__(kind, items + defaults)


@lru_cache(256)
def _named_tuple_like(name: str, fields: str) -> Any:
    """A class in place of one that this process cannot find. ``namedtuple`` checks the fields."""
    kind: Any = namedtuple("Row", fields, rename=True)  # type: ignore[misc]
    kind.__name__ = kind.__qualname__ = name.rpartition(".")[2]
    return kind


def _read_dataclass(kind: Any, given: dict[str, Any]) -> Any:
    """Sets the attributes as ``copy`` does. ``__post_init__`` has had its effect on them."""
    fields = {field.name: field for field in dataclasses.fields(kind)}
    for name in given.keys() - fields.keys():
        _check_attribute(kind, name)
    for name, field in fields.items():
        if name in given:
            continue
        if field.default is not dataclasses.MISSING:
            given[name] = field.default
        elif field.default_factory is not dataclasses.MISSING:
            given[name] = field.default_factory()
        else:
            raise ValueError(f"it lacks the field {name}")
    value = object.__new__(kind)
    for name, item in given.items():
        object.__setattr__(value, name, item)
    return value


@lru_cache(256)
def attribute_names(kind: Any) -> frozenset[object]:
    """The fields of a dataclass, and the names that methods such as ``__post_init__`` may set."""
    members = (it for base in kind.__mro__ for it in vars(base).values())
    codes = [it.__code__ for it in members if type(it) is FunctionType]
    names = (name for code in codes for name in (*code.co_names, *code.co_consts))
    return frozenset([*names, *(field.name for field in dataclasses.fields(kind))])


def _check_attribute(kind: type, name: str) -> None:
    if hasattr(kind, name):
        raise ValueError(f"{kind.__name__}.{name} is no field, and would hide a part of the class")


def _expect(value: Any, kind: type) -> Any:
    if type(value) is not kind:
        raise TypeError(f"it is a {type(value).__name__}")
    return value


def _has_plain_values(kind: Any) -> bool:
    """Whether the members of an enum are written as their values. Otherwise their names are."""
    values = (member.value for member in kind.__members__.values())
    return all(type(it) in _PLAIN or (type(it) is float and isfinite(it)) for it in values)


def _name_of(kind: Any) -> str:
    generic = getattr(kind, "__pydantic_generic_metadata__", {})
    origin, parts = generic.get("origin") or get_origin(kind), generic.get("args") or get_args(kind)
    if origin and all(map(_can_be_named, (origin, *parts))):
        return _name_of(origin) + json.dumps([_name_of(part) for part in parts])
    module = kind.__module__
    return f"{_name_of_script() if module == '__main__' else module}:{kind.__qualname__}"


def _can_be_named(kind: Any) -> bool:
    if origin := get_origin(kind):
        return all(map(_can_be_named, (origin, *get_args(kind))))
    return kind in _TYPE_ARGUMENTS or is_supported(kind)


def _type_named(name: str) -> Any:
    """A generic model or one of its arguments. Raises LookupError if a class is missing."""
    name, is_generic, parts = name.partition("[")
    kind = ([it for it in _TYPE_ARGUMENTS if _name_of(it) == name] or _classes_named(name))[0]
    if not is_generic:
        return kind
    found = tuple(map(_type_named, json.loads("[" + parts)))
    return reduce(or_, found) if kind is UnionType else kind[found if found[1:] else found[0]]


def _name_of_script() -> str:
    """The name under which a worker imports the script that this process runs."""
    script = vars(sys.modules["__main__"])
    if spec := script.get("__spec__"):
        return str(spec.name)
    return os.path.basename(script.get("__file__") or "__main__").removesuffix(".py")


def _classes_named(name: str) -> list[Any]:
    """The supported classes with this name. A script that is also imported has two."""
    if '["' in name:
        try:
            return list(filter(models.is_model, [_type_named(name)]))
        except LookupError:
            return []
    module, _, qualified = name.partition(":")
    classes = []
    for home in ("__main__", module) if module == _name_of_script() else (module,):
        found: Any = sys.modules.get(home)
        for part in qualified.split("."):
            # Unlike getattr, this cannot make a lazy module import another one.
            is_namespace = issubclass(type(found), type | type(sys))
            found = vars(found).get(part) if is_namespace else None
        if is_supported(found):
            classes.append(found)
    return classes
