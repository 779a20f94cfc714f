"""Reads annotations as the newest Python does, on each version.

They may name a class that is defined later, or one that is imported only for type checkers.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
import typing
from collections.abc import Callable
from functools import cache
from types import SimpleNamespace
from typing import Any, get_args, get_origin

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def signature(function: Callable[..., Any], follow_wrapped: bool) -> inspect.Signature:
        """That of a function. An unknown name in an annotation is no error."""
        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )

    def _annotations(kind: type) -> dict[str, Any]:
        return get_annotations(kind, format=Format.FORWARDREF)

else:

    def signature(function: Callable[..., Any], follow_wrapped: bool) -> inspect.Signature:
        """That of a function."""
        return inspect.signature(function, follow_wrapped=follow_wrapped)

    _annotations = inspect.get_annotations


def of_parameters(function: Callable[..., Any]) -> tuple[inspect.Signature, dict[str, Any]]:
    """The signature of a function behind its decorators, and the hint of each parameter."""
    try:
        found = signature(function, True)
    except ValueError:
        return inspect.Signature(), {}
    inner = inspect.unwrap(function)
    names = getattr(inner, "__globals__", {})
    return found, {
        name: _hint(it.annotation, names, inner) for name, it in found.parameters.items()
    }


@cache
def of_fields(kind: type) -> dict[str, Any]:
    """Those of a dataclass, a named tuple or a TypedDict."""
    if not (dataclasses.is_dataclass(kind) or issubclass(kind, tuple | dict)):
        return {}
    return {
        name: _hint(annotation, getattr(sys.modules.get(base.__module__), "__dict__", {}), base)
        for base in reversed(kind.__mro__)
        for name, annotation in _annotations(base).items()
    }


def behind_alias(hint: Any) -> Any:
    """What a name of a ``type`` statement stands for, or else the hint itself."""
    alias = get_origin(hint) or hint
    if type(alias).__name__ != "TypeAliasType":
        return hint
    try:
        value = _hint(alias.__value__, getattr(sys.modules.get(alias.__module__), "__dict__", {}))
    except NameError:
        return Any
    given = dict(zip(alias.__type_params__, get_args(hint), strict=False))
    return behind_alias(substituted(value, given))


def substituted(hint: Any, given: dict[Any, Any]) -> Any:
    """A hint within a generic class or alias, with the arguments of that."""
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, Any)
    variables = getattr(hint, "__parameters__", ()) if given and get_args(hint) else ()
    return hint[tuple(given.get(it, Any) for it in variables)] if variables else hint


def _hint(annotation: Any, names: dict[str, Any], owner: object = None) -> Any:
    """An evaluated annotation, or Any if it has a name that exists only for type checkers."""
    variables = {it.__name__: it for it in getattr(owner, "__type_params__", ())}
    try:
        holder = SimpleNamespace(__annotations__={"it": annotation})
        return typing.get_type_hints(holder, names, variables)["it"]
    except Exception:
        return Any
