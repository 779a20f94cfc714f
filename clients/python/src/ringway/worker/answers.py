"""Results, progress and errors as the fields of a line of JSON."""

from __future__ import annotations

import json
import os
import traceback
from base64 import b64encode
from json.encoder import encode_basestring_ascii as quote
from types import AsyncGeneratorType, GeneratorType
from typing import Any

from ringway.core.job import CannotRun, Postpone, Reject, Retry
from ringway.worker import streams

TEXT_CHARACTERS_MAX = 8_000
"""The length of an error or a traceback. As JSON, it fits into one packet."""
ANY_DELIVERIES = 0xFFFF_FFFF
"""An error with this limit asks for a retry, which a call gets only then."""
PACKAGE = os.path.dirname(os.path.dirname(__file__))
OWN_FRAMES = (
    *(os.path.join(PACKAGE, folder, "") for folder in ("worker", "pool", "django")),
    os.path.join(PACKAGE, "tasks", "app.py"),
    "<frozen importlib",
)
CALLING_FRAMES = tuple(
    os.path.join(os.path.dirname(os.__file__), it, "") for it in ("asyncio", "importlib")
)
"""The frames between those of the worker and the first one of the program."""


def data(name: str, value: bytes | bytearray | memoryview | str) -> str:
    """A field with bytes or text. The surrogates of a file name stand for its bytes."""
    if isinstance(value, str):
        if value.isascii():
            return f'"{name}":{quote(value)}'
        value = value.encode(errors="surrogateescape")
    try:
        return f'"{name}":{quote(bytes(value).decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(bytes(value)).decode()}"'


def result(value: Any) -> str:
    """The field for the value that the function has returned."""
    if value is None:
        return '"payload":""'
    return data("payload", value if isinstance(value, str) else result_bytes(value))


def result_bytes(value: Any) -> bytes:
    """The value that the function has returned, as the result of its job."""
    if value is None:
        return b""
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, GeneratorType | AsyncGeneratorType):
        raise TypeError(
            "the function is a generator, so its code has not run: "
            "return the result, and send parts with job.progress()"
        )
    # The work is done, and each retry would only repeat its effects.
    raise Reject(f"the function returned a {type(value).__name__}: return bytes, a text or None")


def failure(error: BaseException, delay: float | None = None, /, **more: object) -> str:
    """The fields for an exception of the function, which is also logged, and further ones.
    ``delay`` is the pause before the next attempt, unless the exception has one."""
    told = explain(error)
    whole = "".join(told.format())
    if (single := inner(error)) is not error:
        error, told = single, explain(single)
    text = summary(error)
    fields: dict[str, Any] = {} if delay is None else {"retry": delay}
    if isinstance(error, Reject | Retry | Postpone):
        streams.log(f"{type(error).__name__}: {text}\n")
        retry = False if isinstance(error, Reject) else getattr(error, "delay", None)
        if isinstance(error, CannotRun):
            fields["retry"] = "elsewhere"
        elif retry is not None:
            fields["retry"] = retry
        else:
            fields["deliveries_max"] = ANY_DELIVERIES
    else:
        streams.log(whole)
    fields["error"] = text
    if told.stack:
        fields["traceback"] = printable(whole)[-TEXT_CHARACTERS_MAX:]
    return json.dumps(fields | more)[1:-1]


def summary(error: BaseException) -> str:
    """An exception without its traceback, as the error of its job."""
    text = "".join(traceback.format_exception_only(error)).strip()
    if isinstance(error, Reject | Retry | Postpone):
        text = text.partition(": ")[2] or type(error).__name__
    return printable(text)[:TEXT_CHARACTERS_MAX]


def inner(error: BaseException) -> BaseException:
    """The exception without the groups in which task groups have wrapped it."""
    while type(error).__name__ == "ExceptionGroup" and len(error.args[-1]) == 1:
        error = error.args[-1][0]
    return error


def complaint(error: BaseException) -> str:
    """Why the program could not be imported."""
    return printable("".join(explain(error).format()))[-TEXT_CHARACTERS_MAX:]


def explain(error: BaseException) -> traceback.TracebackException:
    """An exception with the frames of the program only."""
    told = traceback.TracebackException.from_exception(error)
    told.stack[:] = [frame for frame in told.stack if not frame.filename.startswith(OWN_FRAMES)]
    while told.stack and told.stack[0].filename.startswith(CALLING_FRAMES):
        del told.stack[0]
    return told


def printable(text: str) -> str:
    """The text with escapes for surrogates, which UTF-8 does not have."""
    return text.encode(errors="backslashreplace").decode()
