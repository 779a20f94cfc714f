"""The payload of a task's job, ``{"task": name, "args": [...], "kwargs": {...}}``, and its result.

The name is in the payload, so that each kind of producer can call a task: also a schedule. If an
argument is no plain JSON, the field ``types`` has the table of :mod:`ringway.core.typed`. Such a
result becomes ``{"value": ..., "ringway-types": {...}}``.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from ringway.core import typed
from ringway.core.job import CannotRun, Reject
from ringway.errors import Fate, InvalidArgument

_FIELDS = {"task": str, "args": list, "kwargs": dict, "types": dict}
_TYPES = "ringway-types"
_ENCODER = json.JSONEncoder(ensure_ascii=False)
_SUPPORTED = (
    "None, bool, int, float, str, list, dict, datetime, date, time, timedelta, UUID, Decimal,"
    " enums, named tuples, dataclasses and models of pydantic"
)


class LimitedCall(str):
    """The payload of a task with a time limit, a handler or headers, for a schedule."""

    __slots__ = ("headers",)
    headers: Mapping[str, Any]


def write_call(task: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """The payload of a call. :class:`InvalidArgument` names an argument that it cannot carry."""
    types: typed.Types = {}
    call = {
        "task": task,
        "args": [
            _write(it, f"/args/{at}", types, f"argument {at + 1} of {task}")
            for at, it in enumerate(args)
        ],
        "kwargs": {
            name: _write(it, f"/kwargs{typed.step(name)}", types, f"argument {name!r} of {task}")
            for name, it in kwargs.items()
        },
        "types": types,
    }
    return _dump({name: it for name, it in call.items() if it}, f"the call of {task}")


def read_call(payload: bytes) -> tuple[str, list[Any], dict[str, Any]]:
    """The name and the arguments in a payload. :class:`Reject` if it is no call."""
    call = parse_call(payload)
    return call["task"], *arguments_of(call)


def parse_call(payload: bytes) -> dict[str, Any]:
    """The fields of a payload, still as plain JSON. :class:`Reject` if it is no call."""
    try:
        call = json.loads(payload)
    except (ValueError, RecursionError):
        call = None
    if isinstance(call, dict) and None in call.values():  # Go writes an empty list or map so
        call = {name: it for name, it in call.items() if it is not None or name not in _FIELDS}
    has_name = isinstance(call, dict) and "task" in call
    if not has_name or any(type(it) is not _FIELDS.get(name) for name, it in call.items()):
        raise Reject(
            'the payload is no call of a task: write {"task": "NAME"}, optionally with'
            ' "args": [...] and "kwargs": {...}'
        )
    return dict(call)


def task_in(payload: bytes) -> str | None:
    """The name of the task that a payload calls, if it is a call."""
    try:
        return str(parse_call(payload)["task"])
    except Reject:
        return None


def arguments_of(call: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """The arguments of a parsed call, with their types. :class:`CannotRun` if these do not fit, or
    if a class of this process lacks one of their fields."""
    arguments = {"args": call.get("args", []), "kwargs": call.get("kwargs", {})}
    if types := call.get("types"):
        unknown_fields: list[str] = []
        try:
            if not all(path.startswith(("/args/", "/kwargs/")) for path in types):
                raise ValueError('the paths in "types" begin with /args/ or /kwargs/')
            typed.read(arguments, types, unknown_fields)
            if unknown_fields:
                raise ValueError(f"this version has no field {unknown_fields[0]}")
        except ValueError as error:
            raise CannotRun(f"wrong arguments for the task {call['task']}: {error}") from None
    return arguments["args"], arguments["kwargs"]


def write_result(value: object, task: str, with_types: bool = True) -> str:
    """The result of a job. :class:`Reject` if it cannot carry the value, since another attempt
    would repeat the work and fail again."""
    types: typed.Types = {}
    what = f"the result of {task}"
    try:
        written = _write(value, "", types, what)
        if with_types and (types or _is_wrapped(written)):
            written = {"value": written, _TYPES: types}
        return _dump(written, what)
    except InvalidArgument as error:
        raise Reject(str(error)) from None


def read_result(result: bytes) -> Any:
    """The value that a task has returned; None if its job was only acknowledged."""
    value: Any = json.loads(result) if result else None
    if not _is_wrapped(value):
        return value
    try:
        return typed.read(value["value"], value[_TYPES])
    except ValueError as error:
        raise InvalidArgument(f"the result cannot be read: {error}", Fate.UNKNOWN) from None


def _is_wrapped(value: object) -> bool:
    return isinstance(value, dict) and value.keys() == {"value", _TYPES}


def _write(value: object, path: str, types: typed.Types, what: str) -> Any:
    try:
        return typed.write(value, path, types)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"{what} is no JSON ({error}): use {_SUPPORTED}") from None


def _dump(value: object, what: str) -> str:
    try:
        text = _ENCODER.encode(value)
    except (ValueError, RecursionError) as error:  # such as a number with thousands of digits
        raise InvalidArgument(f"{what} is no JSON ({error})") from None
    # The surrogates of a file name become escapes of JSON.
    return text.encode(errors="backslashreplace").decode()
