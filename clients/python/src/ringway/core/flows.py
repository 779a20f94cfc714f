"""Workflows: requests about them, and the states of their runs, as JSON."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from dataclasses import dataclass
from typing import Any

from ringway.core import arguments
from ringway.core.arguments import Text

SUFFIX = ".flow"
"""The ending of the queues that belong to workflows."""


@dataclass(frozen=True, slots=True)
class StepState:
    """The state of a step."""

    name: str
    queue: str | None
    """The queue with its messages, if it has any."""
    state: str
    """``waiting``, ``running``, ``done``, ``failed`` or ``skipped``."""
    attempts: int
    """How often it was sent to its queue."""
    reason: str | None
    """Why it has failed, or is not in its queue yet."""
    result: bytes | None


@dataclass(frozen=True, slots=True)
class RunState:
    """The state of a run of a workflow."""

    workflow: str
    id: str
    version: int
    """The version of its definition."""
    state: str
    """``running``, ``done``, ``failed`` or ``cancelled``."""
    stuck: str | None
    """Why it does not go on by itself, if it is stuck."""
    started: float
    """When it was started, in Unix seconds."""
    ended: float | None
    payload: bytes | None
    """What it was started with. Lists leave it out."""
    result: bytes | None
    """The result of its last step."""
    steps: tuple[StepState, ...]
    """Each follows those that it waits for. Lists leave them out."""


def encoded(name: str, payload: Text) -> dict[str, str]:
    """The field with a payload: text, or the bytes as base64."""
    data = arguments.payload(payload, name)
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def decoded(fields: dict[str, Any], name: str) -> bytes | None:
    """The payload in a field, if there is one."""
    if f"{name}_base64" in fields:
        return b64decode(fields[f"{name}_base64"])
    text: str | None = fields.get(name)
    return None if text is None else text.encode()


def read_state(fields: dict[str, Any]) -> RunState:
    """The state of a run, from the fields of its JSON object."""
    steps = tuple(
        StepState(
            step["name"],
            step.get("queue"),
            step["state"],
            step["attempts"],
            step.get("reason"),
            decoded(step, "result"),
        )
        for step in fields.get("steps", ())
    )
    ended = fields.get("ended_ms")
    return RunState(
        fields["workflow"],
        fields["id"],
        fields["version"],
        fields["state"],
        fields.get("stuck"),
        fields["started_ms"] / 1000,
        None if ended is None else ended / 1000,
        decoded(fields, "input"),
        decoded(fields, "result"),
        steps,
    )


def ask(name: str, value: object) -> str:
    """The text of a request."""
    return json.dumps({name: value})
