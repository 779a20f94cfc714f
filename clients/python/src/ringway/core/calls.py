"""The payload of a task's job, ``{"task": name, "args": [...], "kwargs": {...}}``, and its result.

The name is in the payload, so that each kind of producer can call a task: also a schedule.
"""

from __future__ import annotations

import json
from typing import Any

from ringway.core.job import Reject
from ringway.errors import InvalidArgument

_FIELDS = {"task": str, "args": list, "kwargs": dict}


def write_call(task: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
    """The payload of a call. :class:`InvalidArgument` names an argument that is no JSON."""
    call = {"task": task, "args": args, "kwargs": kwargs}
    try:
        return to_json({name: it for name, it in call.items() if it}, f"the call of {task}")
    except InvalidArgument:
        for name, value in (*enumerate(args, 1), *kwargs.items()):
            to_json(value, f"argument {name!r} of {task}")
        raise


def read_call(payload: bytes) -> tuple[str, list[Any], dict[str, Any]]:
    """The name and the arguments in a payload. :class:`Reject` if it is no call."""
    try:
        call = json.loads(payload)
    except (ValueError, RecursionError):
        call = None
    has_name = isinstance(call, dict) and "task" in call
    if not has_name or any(type(it) is not _FIELDS.get(name) for name, it in call.items()):
        raise Reject(
            'the payload is no call of a task: write {"task": "NAME"}, optionally with'
            ' "args": [...] and "kwargs": {...}'
        )
    return call["task"], call.get("args", []), call.get("kwargs", {})


def read_result(result: bytes) -> Any:
    """The value that a task has returned; None if its job was only acknowledged."""
    return json.loads(result) if result else None


def to_json(value: object, what: str) -> str:
    """A value as JSON. :class:`InvalidArgument` if JSON cannot carry it."""
    try:
        text = json.dumps(value, allow_nan=False, ensure_ascii=False)
        _check_keys(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidArgument(
            f"{what} is no JSON ({error}): use None, bool, int, float, str, list and dict"
        ) from None
    # The surrogates of a file name become escapes of JSON.
    return text.encode(errors="backslashreplace").decode()


def _check_keys(value: object) -> None:
    """``json`` would silently turn the key 7 into "7"."""
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise TypeError(f"the key {key!r} is no str")
            _check_keys(item)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_keys(item)
