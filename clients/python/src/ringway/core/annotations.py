"""Gives arguments that are plain JSON the types with which a task's parameters are annotated.

The result of a workflow's step is plain JSON, since the workflow and steps in other languages read
it. Other producers can name the types of their values, so their jobs get only models of pydantic
and a ``FailedJob``. A pool refuses a job whose argument does not fit its class, or has a field that
the class lacks. Other annotations check nothing.
"""

from __future__ import annotations

import inspect
import json
import typing
from collections import abc
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import cached_property
from types import UnionType
from typing import Any, get_args, get_origin

from ringway.core import models, scalars, typed
from ringway.core.failures import FailedJob
from ringway.core.flows import SUFFIX
from ringway.core.hints import behind_alias, of_fields, of_parameters, substituted
from ringway.core.job import REPLY_TO, CannotRun, Job

Path = tuple[str | int, ...]
_JSON = (str, int, float, bool, type(None), list, dict)
_SEQUENCES = (list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_MAPPINGS = (dict, abc.Mapping, abc.MutableMapping)


def is_step(job: Job) -> bool:
    """Whether a job is a step of a workflow."""
    return job.headers.get(REPLY_TO, b"").endswith(SUFFIX.encode())


class Annotations:
    """Those of one function. They are evaluated for its first job, when all classes exist."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self._function, self._name = function, name

    def apply(self, job: Job, args: list[Any], kwargs: dict[str, Any], skip: int = 0) -> None:
        """Converts the arguments of a job in place. ``skip`` further ones come before them."""
        signature, hints = self._evaluated
        if not any(hint is not str or job.has_caller for hint in hints.values()):
            return
        paths = [*[()] * skip, *(("args", at) for at in range(len(args)))]
        try:
            bound = signature.bind(*paths, **{name: ("kwargs", name) for name in kwargs})
        except TypeError:  # a decorator supplies arguments, so the positions are unknown
            return
        holders: dict[str, Any] = {"args": args, "kwargs": kwargs}
        conversion = _Conversion(job)
        for name, hint in hints.items():
            given, kind = bound.arguments.get(name, ()), signature.parameters[name].kind
            many = given.values() if isinstance(given, dict) else given
            is_many = kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
            for part, key in filter(None, many if is_many else [given]):
                try:
                    holders[part][key] = conversion.of(holders[part][key], hint, (part, key))
                    if conversion.losses:
                        raise ValueError(conversion.losses[0])
                except (ValueError, RecursionError) as error:
                    why = f"wrong arguments for the task {self._name}: {name}: {error}"
                    raise CannotRun(why) from None

    @cached_property
    def _evaluated(self) -> tuple[inspect.Signature, dict[str, Any]]:
        signature, written = of_parameters(self._function)
        hints = {name: behind_alias(it) for name, it in written.items()}
        return signature, {name: it for name, it in hints.items() if it is str or not _is_plain(it)}


class _Conversion:
    """The conversion of one call."""

    def __init__(self, job: Job) -> None:
        self._payload = job.payload
        self.losses: list[str] = []
        """What the types lack of an argument, as if they were of an older version."""
        self._is_step = is_step(job)

    def of(self, value: Any, hint: Any, path: Path, keeps_tuples: bool = False) -> Any:
        """A value with the type of a hint. Raises ValueError if a model refuses it."""
        if type(value) not in _JSON or value is None:  # the table of types has converted it
            return value
        hint = behind_alias(hint)
        kind, parts = get_origin(hint) or hint, get_args(hint)
        if hasattr(hint, "__supertype__"):  # a NewType
            return self.of(value, hint.__supertype__, path, keeps_tuples)
        if kind in (typing.Union, UnionType):
            return self._of_union(value, parts, path, keeps_tuples)
        if kind in _SEQUENCES and type(value) is list:
            is_fixed = kind is tuple and len(parts) == len(value) and ... not in parts
            hints = parts if is_fixed else (parts or (Any,))[:1] * len(value)
            items = self._of_items(value, hints, path, keeps_tuples)
            return tuple(items) if keeps_tuples and kind is tuple else items
        if kind in _MAPPINGS and type(value) is dict and len(parts) == 2:
            return {
                self._of_key(key, parts[0]): self.of(item, parts[1], (*path, key), keeps_tuples)
                for key, item in value.items()
            }
        if models.is_model(kind):
            model = models.read(kind, value)
            if loss := models.lacks_field(model, value):
                self.losses.append(loss)
            return model
        if kind is str and self._is_step and len(path) == 2 and type(value) in (int, float, bool):
            return json.dumps(value) if type(value) is bool else self._digits(value, path)
        if isinstance(kind, type) and (self._is_step or kind is FailedJob):
            with suppress(*typed.MISFITS):
                return self._of_class(value, kind, parts, path)
            if typed.is_supported(kind):
                self.losses.append(f"the argument is no {kind.__name__}")
        return value

    def _of_union(self, value: Any, hints: tuple[Any, ...], path: Path, keeps_tuples: bool) -> Any:
        """The first type that fits without a loss, unless the value has one of the types."""
        if any(_has_type(value, behind_alias(hint)) for hint in hints):
            return value
        errors: list[ValueError] = []
        earlier, results = self.losses, []
        for hint in hints:
            self.losses = []
            try:
                converted = self.of(value, hint, path, keeps_tuples)
                results.append((converted is value, self.losses, converted))
            except ValueError as error:
                errors.append(error)
        self.losses = earlier
        best = min(results, key=lambda it: (it[0], not it[0] and bool(it[1])), default=None)
        if best is None or (best[0] and errors):
            raise errors[0]
        self.losses += best[1]
        return best[2]

    def _of_class(self, value: Any, kind: Any, parts: tuple[Any, ...], path: Path) -> Any:
        if name := scalars.name_of(kind):
            if name == "decimal" and type(value) in (int, float):
                value = self._digits(value, path)
            return typed.read_scalar(value, name)
        if kind is FailedJob:
            return FailedJob.of(value)
        given = dict(zip(getattr(kind, "__parameters__", ()), parts, strict=False))
        hints = {name: substituted(hint, given) for name, hint in of_fields(kind).items()}
        if type(value) is dict and hasattr(kind, "__dataclass_fields__"):
            unknown = value.keys() - typed.attribute_names(kind)
            self.losses += [f"{kind.__name__} has no field {name}" for name in unknown]
        if issubclass(kind, tuple) and hints and type(value) is list:
            items = [hints.get(name, Any) for name in getattr(kind, "_fields", ())]
            value = self._of_items(value, items, path, True)
        elif hints and type(value) is dict:
            is_class = not issubclass(kind, dict)  # a TypedDict is a plain dict
            value = {
                key: self.of(item, hints.get(key, Any), (*path, key), is_class)
                for key, item in value.items()
            }
        return typed.read_object(value, kind) if typed.is_supported(kind) else value

    def _of_items(self, items: list[Any], hints: Any, path: Path, keeps_tuples: bool) -> list[Any]:
        return [
            self.of(item, hints[at], (*path, at), keeps_tuples) for at, item in enumerate(items)
        ]

    def _of_key(self, key: Any, hint: Any) -> Any:
        """JSON has only texts as keys."""
        if not self._is_step:
            return key
        hint = behind_alias(hint)
        is_enum = isinstance(hint, type) and issubclass(hint, Enum)
        known, converted = len(self.losses), self.of(key, hint, ())
        if converted is key and type(key) is str and (is_enum or hint in (int, float, bool)):
            with suppress(ValueError):
                number = json.loads(key)
                del self.losses[known:]
                converted = self.of(number, hint, ())
                return converted if isinstance(converted, hint) else key
        return converted

    def _digits(self, number: float, path: Path) -> str:
        """A number as it was written. A workflow passes the item "9.90" of a list as 9.90."""
        try:
            found = self._exact
            for step in path:
                found = found[step]
        except LookupError:  # the table of types has changed a key on the way
            return str(number)
        return str(found)

    @cached_property
    def _exact(self) -> Any:
        return json.loads(self._payload, parse_float=str)


def _has_type(value: Any, hint: Any) -> bool:
    """Whether a JSON value is of a type as it is."""
    is_listed = get_origin(hint) is typing.Literal and value in get_args(hint)
    return hint is type(value) or is_listed or (hint is float and type(value) is int)


def _is_plain(hint: Any) -> bool:
    """Whether a hint converts nothing. Most tasks have only such hints, and skip all this."""
    if behind_alias(hint) is not hint:  # it may contain itself
        return False
    if parts := get_args(hint):
        has_keys = get_origin(hint) in _MAPPINGS and parts[0] is not str
        return (
            not has_keys and not typed.is_supported(get_origin(hint)) and all(map(_is_plain, parts))
        )
    return hint in (*_JSON, Any, object, inspect.Parameter.empty, ...)
