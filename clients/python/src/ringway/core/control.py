"""Job control: limits, the states of jobs, and schedules, and their JSON. See docs/jobs.md."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Any, Literal

from ringway.core.flows import decoded

FIRST_PARTITION = 1
"""The id at which a listing of all schedules begins."""
JobState = Literal[
    "scheduled",
    "waiting",
    "running",
    "retrying",
    "cancelling",
    "done",
    "dead",
    "cancelled",
    "expired",
    "removed",
]


@dataclass(frozen=True, slots=True)
class Controls:
    """The limits of a queue, and its further settings. None for those that are not set."""

    rate: str | None = None
    """Deliveries in a time, such as ``10/s``."""
    concurrency: int | None = None
    """Messages that may be leased at once."""
    tenant_rate: str | None = None
    tenant_concurrency: int | None = None
    track: float | None = None
    """Seconds for which the outcome of a job is kept."""
    dead_letters: str | None = None
    """The queue to which dead letters are moved on from ``NAME.dead``."""
    key_batches: bool = False
    """Whether a take can get several messages of one key."""


@dataclass(slots=True)
class Limited:
    """Whether a consumer's queue has limits, and the monotonic time of the last question."""

    is_limited: bool = False
    asked: float = -inf


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt of a job. Attempts count from 1, and ``at`` is in Unix seconds."""

    attempt: int
    at: float
    error: str


@dataclass(frozen=True, slots=True)
class JobDetails:
    """All that a queue knows about a job. Times are Unix seconds."""

    id: str
    state: JobState
    attempts: int
    """The attempts since it was put or replayed."""
    sequence: int | None
    """The sequence of an unfinished job in its queue, or of its dead letter."""
    tenant: str | None
    put: float
    due: float | None
    """When a scheduled or retrying job is ready."""
    ended: float | None
    errors: tuple[Failure, ...]
    """The last failures, oldest first."""
    progress: str | None
    result: bytes | None
    dropped_result_bytes: int | None
    """The length of a result that was too long to be kept."""
    task: str | None = None
    owner: str | None = None
    """The name of its producer, if that user has only the permission to put."""
    group: str | None = None
    """The group in which it has this state, if its queue has several."""
    replaced: bool = False
    """Whether it is dead and cannot run again, because it was cancelled or put anew."""
    other_letters: int = 0
    """How many more dead letters have its id, up to 100. It is 0 in lists."""

    @property
    def finished(self) -> bool:
        """Whether the job has left its queue."""
        return self.state in ("done", "dead", "cancelled", "expired", "removed")


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule and its state. Times are Unix seconds. See :meth:`Queue.set_schedule`."""

    queue: str
    name: str
    cron: str
    zone: str | None
    payload: bytes | None
    """None unless the user may take from the queue or administer it."""
    tenant: str | None
    overlap: bool
    skip_missed: bool
    paused: bool
    next: float | None
    last: float | None
    """When it last put a message."""
    last_id: str | None
    """The id of that job, or of that run of a workflow."""
    refused: float | None
    """When a run was last refused or left out."""
    refused_reason: str | None
    priority: int | None = None
    headers: dict[str, str] = field(default_factory=dict, hash=False)
    """Those of its messages, such as ``ringway-attempts``. Empty if the payload is hidden."""


def read_controls(fields: dict[str, Any]) -> Controls:
    """Controls, from the fields of their JSON object."""
    return Controls(
        fields.get("rate"),
        fields.get("concurrency"),
        fields.get("tenant_rate"),
        fields.get("tenant_concurrency"),
        _seconds(fields, "track_ms"),
        fields.get("dead_letters"),
        fields.get("key_batches", False),
    )


def read_job(fields: dict[str, Any]) -> JobDetails:
    """A job, from the fields of its JSON object."""
    return JobDetails(
        fields["id"],
        fields["state"],
        fields["attempts"],
        fields.get("sequence"),
        fields.get("tenant"),
        fields["put_ms"] / 1000,
        _seconds(fields, "due_ms"),
        _seconds(fields, "ended_ms"),
        tuple(Failure(it["attempt"], it["at_ms"] / 1000, it["error"]) for it in fields["errors"]),
        fields.get("progress"),
        decoded(fields, "result"),
        fields.get("dropped_result_bytes"),
        fields.get("task"),
        fields.get("owner"),
        fields.get("group"),
        fields.get("replaced", False),
        fields.get("other_letters", 0),
    )


def read_schedule(fields: dict[str, Any]) -> Schedule:
    """A schedule, from the fields of its JSON object."""
    rule, last, refused = fields["rule"], fields.get("last", {}), fields.get("refused", {})
    return Schedule(
        fields["queue"],
        rule["name"],
        rule["cron"],
        rule.get("zone"),
        decoded(rule, "payload"),
        rule.get("tenant"),
        rule["overlap"],
        rule["skip_missed"],
        fields["paused"],
        _seconds(fields, "next_ms"),
        _seconds(last, "at_ms"),
        last.get("id"),
        _seconds(refused, "at_ms"),
        refused.get("reason"),
        fields.get("priority"),
        fields.get("headers", {}),
    )


def _seconds(fields: dict[str, Any], name: str) -> float | None:
    return fields[name] / 1000 if name in fields else None
