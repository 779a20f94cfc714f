"""The argument of a task that handles the final failure of another job."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ringway.core.calls import parse_call, read_call
from ringway.core.flows import decoded
from ringway.core.job import CannotRun, Reject


@dataclass(frozen=True, slots=True)
class FailedJob:
    """A job that has failed for good. A task gets one if its parameter has this annotation."""

    queue: str
    id: str | None
    task: str | None
    attempts: int
    error: str
    payload: bytes | None
    """None if it was too long to be passed on."""

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> FailedJob:
        """A failure from its JSON object."""
        names = fields["queue"], fields.get("id"), fields.get("task")
        end = fields.get("attempts") or 0, fields.get("error") or ""
        return cls(*names, *end, decoded(dict(fields), "payload"))

    @property
    def args(self) -> list[Any]:
        """The positional arguments of the task. Empty if the payload is missing, or is no call."""
        return self._arguments()[0]

    @property
    def kwargs(self) -> dict[str, Any]:
        """The named arguments of the task. Empty if the payload is missing, or is no call."""
        return self._arguments()[1]

    def _arguments(self) -> tuple[list[Any], dict[str, Any]]:
        try:
            return read_call(self.payload or b"")[1:]
        except CannotRun:  # this version lacks their types, so they stay plain JSON
            call = parse_call(self.payload or b"")
            return call.get("args", []), call.get("kwargs", {})
        except Reject:  # that may be why the job has failed
            return [], {}
