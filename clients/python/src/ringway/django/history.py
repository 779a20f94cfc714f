"""The facts of a ``TaskResult`` that the server does not know, and where a job carries them.

The server keeps no payload of a finished job, and knows neither Django's priorities nor workers. So
a :class:`History` travels as JSON: in a header from the producer, in the progress while an attempt
runs or after it has failed, and in the result, beside the arguments and the return value. The error
of an attempt has the class of its exception and the end of its traceback.
"""

from __future__ import annotations

import json
import traceback
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime, timezone
from typing import Any

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError

from ringway.core.arguments import timestamp
from ringway.core.calls import read_result, write_result
from ringway.core.job import Reject
from ringway.core.records import PAYLOAD_BYTES_MAX
from ringway.worker import answers

HEADER = "django-task"
NOTE_BYTES = 1_000
"""The server shortens errors and progress that are longer."""
MESSAGE_BYTES = 400
"""The part of an error for the class and the message of its exception."""
WORKERS_MAX = 8
"""The last workers of a job that fit into its progress."""
_FRAMES = "\nTraceback (most recent call last):\n"


@dataclass(slots=True)
class History:
    """Times are seconds since 1970."""

    task: str
    backend: str
    queue_name: str
    priority: int
    run_after: float | None
    enqueued: float | None
    started: float | None = None
    attempted: float | None = None
    attempt: int = 0
    """The attempt that began at ``attempted``."""
    workers: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, task: Task[..., Any], enqueued: float | None) -> History:
        """The history of a job that has not begun."""
        run_after = timestamp(task.run_after) if task.run_after else None
        names = task.module_path, task.backend, task.queue_name
        return cls(*names, int(task.priority), run_after, enqueued)

    @classmethod
    def read(cls, text: str | bytes | None) -> History | None:
        """None for anything else, such as a report of progress from the task itself."""
        try:
            return cls(**json.loads(text or ""))
        except (ValueError, TypeError):
            return None

    def text(self) -> str:
        """The form for a header or the progress."""
        return json.dumps(asdict(self), separators=(",", ":"))

    def result(
        self, task: Task[..., Any], id: str, status: TaskResultStatus, call: tuple[Any, Any]
    ) -> TaskResult[..., Any]:
        """A result without errors, an end and a value. ``call`` has the args and the kwargs."""
        unknown = ["unknown"] * (self.attempt - len(self.workers))
        result: TaskResult[..., Any] = TaskResult(
            task=task,
            id=id,
            status=status,
            enqueued_at=moment(self.enqueued),
            started_at=moment(self.started),
            last_attempted_at=moment(self.attempted),
            finished_at=None,
            args=[],
            kwargs={},
            backend=self.backend,
            errors=[],
            worker_ids=unknown + self.workers[-self.attempt :] if self.attempt else [],
        )
        change(result, args=call[0], kwargs=call[1])  # the constructor refuses dates, for example
        return result

    def as_enqueued(self, task: Task[..., Any]) -> Task[..., Any]:
        """A declared task with the changes of ``using()``."""
        changes: dict[str, Any] = {
            "backend": self.backend,
            "queue_name": self.queue_name,
            "priority": self.priority,
            "run_after": moment(self.run_after),
        }
        is_changed = any(getattr(task, name) != value for name, value in changes.items())
        return replace(task, **changes) if is_changed else task


def change(result: TaskResult[..., Any], **fields: Any) -> None:
    """Sets fields of a result, which is frozen. Django's own backends do it this way."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def moment(seconds: float | None) -> datetime | None:
    """A time in the form of ``django.utils.timezone.now()``."""
    if seconds is None:
        return None
    zone = timezone.utc if settings.USE_TZ else None
    try:
        return datetime.fromtimestamp(seconds, zone)
    except (ValueError, OverflowError, OSError):  # rounding or a zone has led past the last year
        return (datetime.max if seconds > 0 else datetime.min).replace(tzinfo=zone)


def write_outcome(history: History, value: object, call: dict[str, Any]) -> str:
    """The result of a job. It has the fields of the payload, ``call``, if there is room."""
    size = len(write_result(value, history.task).encode())
    for kept in (call, None):
        outcome = {"return_value": value, "call": kept, "history": asdict(history)}
        with suppress(Reject):  # the call of another producer can have a NaN
            if len((text := write_result(outcome, history.task)).encode()) <= PAYLOAD_BYTES_MAX:
                return text
    raise Reject(
        f"the result of {history.task} has {size} bytes, and a queue keeps less than 64 KiB:"
        " store it elsewhere, and return its address"
    )


def read_outcome(result: bytes) -> tuple[History | None, Any, dict[str, Any] | None]:
    """The history, the return value and the call. A call or a workflow gets only the value."""
    match read_result(result):
        case {"return_value": value, "call": call, "history": dict(history)}:
            return History.read(json.dumps(history)), value, call
        case value:
            return None, value, None


def class_path(error: BaseException) -> str:
    """The dotted path of an exception's class."""
    return f"{type(error).__module__}.{type(error).__qualname__}"


def write_error(error: BaseException) -> str:
    """The error of an attempt: the exception, and then as many of its last frames as fit."""
    told = answers.explain(error)
    message = "".join(told.format_exception_only()).strip().partition(": ")[2]
    head = class_path(error).removeprefix("builtins.") + (f": {message}" if message else "")
    head = answers.printable(head).encode()[:MESSAGE_BYTES].decode(errors="ignore") + _FRAMES
    frames = ""
    for frame in reversed(traceback.format_list(told.stack)):
        longer = answers.printable(frame) + frames
        if len((head + longer).encode()) > NOTE_BYTES:
            break
        frames = longer
    return head + frames


def read_error(text: str) -> TaskError:
    """An error of a job. One without an exception, such as a crash, is a ``JobFailed``."""
    head, found, frames = text.rpartition(_FRAMES)
    name = head.partition(":")[0]
    if not found or not name.replace(".", "").replace("<locals>", "").isidentifier():
        return TaskError(exception_class_path="ringway.errors.JobFailed", traceback=text)
    path = name if "." in name else f"builtins.{name}"
    return TaskError(exception_class_path=path, traceback=f"{_FRAMES[1:]}{frames}{head}\n")
