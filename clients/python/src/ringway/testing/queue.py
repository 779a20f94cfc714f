"""The rules by which the server orders, retries and ends the jobs of a queue: see docs/jobs.md.

It runs no task and reads no clock. Times are seconds since 1970. tests/task_cases.py has the cases
in which it is compared with the server.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from math import inf
from typing import Any

from ringway.core import arguments
from ringway.core.job import ATTEMPTS, TASK
from ringway.core.options import Options
from ringway.core.records import PAYLOAD_BYTES_MAX, NewMessage
from ringway.errors import Conflict, InvalidOption, NoSuchJob

NOTE_BYTES = 1_000
"""Errors and progress are shortened to this."""
ERRORS_MAX = 10
"""The last errors of a job that are kept."""
PAUSE_SECONDS = 1, 30
"""The first and the longest pause after a failure, in a queue without a back-off."""
FINISHED = ("done", "dead", "cancelled", "expired")


@dataclass(eq=False)
class Entry:
    """A job."""

    message: NewMessage
    id: str
    headers: dict[str, bytes]
    put: float
    state: str = "waiting"
    attempts: int = 0
    sequence: int | None = None
    """Its place in the queue. A delayed job gets one when it is due."""
    due: float = inf
    expires: float = inf
    ended: float = inf
    was_delivered: bool = False
    errors: list[dict[str, Any]] = field(default_factory=list)
    notes: dict[str, Any] = field(default_factory=dict)
    """Its progress and its result."""

    @property
    def task(self) -> str:
        """The name of its task."""
        return self.headers[TASK].decode()

    @property
    def key(self) -> bytes | None:
        """The key of its message."""
        return None if self.message.key is None else arguments.text(self.message.key, "key")

    @property
    def priority(self) -> int:
        """The priority of its message."""
        return arguments.whole(self.message.priority or 0, "priority")

    def report(self, progress: arguments.Text) -> None:
        """Keeps a report of progress."""
        self.notes["progress"] = shortened(arguments.payload(progress).decode(errors="replace"))

    def shown(self) -> dict[str, Any]:
        """The fields with which the server would describe it."""
        times = {"put_ms": self.put, "due_ms": self.due, "ended_ms": self.ended}
        has_message = self.state not in FINISHED or self.state == "dead"
        return {
            "id": self.id,
            "task": self.task,
            "tenant": self.message.tenant,
            "state": self.state,
            "attempts": self.attempts,
            "sequence": (self.sequence or 0) if has_message else None,
            "errors": self.errors,
            **{name: round(it * 1000) for name, it in times.items() if it != inf},
            **self.notes,
        }


class Queue:
    """The jobs of one queue. Call :meth:`pass_time` before any other method with a later time."""

    def __init__(self, options: Options, track_seconds: float) -> None:
        self.jobs: dict[str, Entry] = {}
        """The latest job with each id."""
        self._options = options
        self._track_seconds = track_seconds or inf
        self._timed: dict[Entry, None] = {}
        """The unfinished jobs that are delayed or can expire."""
        self._quiet_until = inf
        """None of them changes before this time."""
        self._placed: dict[int, dict[Entry, None]] = {}
        """The unfinished jobs that have a sequence, by priority and in its order."""
        self._turns: dict[tuple[int, object], int] = {}
        """The place in the line of each tenant that has jobs of a priority."""
        self._has_tenants = False
        self._numbers = count()

    def put(self, message: NewMessage, now: float) -> Entry | None:
        """Returns the new job, or None if the message is a duplicate."""
        message.record()  # refuses wrong attributes
        delay = arguments.forever(message.delay or 0, "delay")
        if delay and message.at is not None:
            raise InvalidOption("a message has either a delay or a time")
        if message.key is not None and not arguments.text(message.key, "key"):
            raise InvalidOption("a key has 1 to 1,024 bytes")
        headers = dict(arguments.pairs(message.headers, "headers"))
        entry = Entry(message, str(message.id), headers, now)
        if (old := self.jobs.get(entry.id)) and old.state not in FINISHED:
            if old.state == "cancelling":
                raise Conflict("the job with this id was cancelled, and is about to end")
            if old.task != entry.task or message.tenant not in (None, old.message.tenant):
                raise Conflict("an unfinished job of another task or tenant has this id")
            return None
        self.jobs[entry.id] = entry
        due = now + delay if message.at is None else arguments.moment(message.at, "at") / 1000
        if due > now:
            self._delay(entry, "scheduled", due)
        else:
            self._place(entry, now)
        return entry

    def find(self, id: str) -> Entry:
        """The job with an id."""
        if id not in self.jobs:
            raise NoSuchJob("the queue has no job with this id")
        return self.jobs[id]

    def control(self, name: str, entry: Entry, now: float) -> None:
        """Cancels, retries or deletes a job."""
        match name, entry.state:
            case "cancel", "running":
                entry.state = "cancelling"
            case "cancel", "scheduled" | "waiting" | "retrying":
                self._end(entry, "cancelled", now)
            case "retry", "scheduled" | "retrying":
                self._make_ready(entry, now)
            case "retry", "dead":
                entry.attempts, entry.ended, entry.was_delivered = 0, inf, False
                self._place(entry, now)
            case "retry", state if state in FINISHED:
                raise Conflict("the job has ended and has no dead letter: put it again")
            case "delete", state if state in FINISHED:
                del self.jobs[entry.id]
            case "delete", _:
                raise Conflict("the job is not finished: cancel it")

    def next_change(self) -> float:
        """When the next job is due or expires."""
        return min(map(_next_change, self._timed), default=inf)

    def pass_time(self, now: float) -> None:
        """Ends the delays and the jobs whose time is over."""
        if now < self._quiet_until:
            return
        for entry in sorted((it for it in self._timed if it.due <= now), key=lambda it: it.due):
            self._make_ready(entry, entry.due)
        for entry in [it for it in self._timed if _next_change(it) <= now]:
            self._end(entry, "expired", entry.expires)
        self._quiet_until = self.next_change()

    def forget(self, since: float, now: float) -> None:
        """Forgets the outcomes whose time of tracking has ended between two times."""
        for entry in list(self.jobs.values()):
            if entry.state != "dead" and since < entry.ended + self._track_seconds <= now:
                del self.jobs[entry.id]

    def next_ready(self) -> Entry | None:
        """The job that a worker would get now."""
        busy_keys: set[bytes] = set()
        for priority in sorted(self._placed, reverse=True):
            ready = self._ready(priority, busy_keys)
            if self._has_tenants:
                entry = min(ready, key=self._turn_of, default=None)
            else:
                entry = next(ready, None)
            if entry:
                return entry
        return None

    def begin(self, entry: Entry) -> None:
        """Begins an attempt."""
        entry.state, entry.attempts, entry.was_delivered = "running", entry.attempts + 1, True
        self._turns[entry.priority, entry.message.tenant] = next(self._numbers)

    def complete(self, entry: Entry, result: str, now: float) -> None:
        """Ends an attempt with its result."""
        size = len(result.encode())
        is_kept = size <= PAYLOAD_BYTES_MAX
        entry.notes |= {"result": result} if is_kept else {"dropped_result_bytes": size}
        self._end(entry, "done", now)

    def postpone(self, entry: Entry, delay: float, now: float) -> None:
        """Ends an attempt that does not count."""
        entry.attempts -= 1
        if entry.state == "cancelling":
            return self._end(entry, "cancelled", now)
        self._delay(entry, "retrying" if entry.attempts else "scheduled", now + delay)

    def fail(self, entry: Entry, error: str, delay: float | None, limit: int, now: float) -> None:
        """Ends an attempt with an error. ``delay`` is None for the back-off, and infinite for no
        retry. ``limit`` has the attempts of the task, or 0."""
        failure = {"attempt": entry.attempts, "at_ms": round(now * 1000), "error": shortened(error)}
        entry.errors = [*entry.errors, failure][-ERRORS_MAX:]
        limit = int(entry.headers.get(ATTEMPTS, limit or self._options.deliveries_max))
        due = now + (self._backoff(entry.attempts) if delay is None else delay)
        if entry.state == "cancelling":
            self._end(entry, "cancelled", now)
        elif 0 < limit <= entry.attempts or due >= entry.expires:
            self._end(entry, "dead", now)
        else:
            self._delay(entry, "retrying", due)

    def _backoff(self, attempts: int) -> float:
        first, most = self._options.backoff, self._options.backoff_max
        if not first:
            first, most = PAUSE_SECONDS
        return min(first * 2.0 ** min(attempts - 1, 64), most) if most else first

    def _ready(self, priority: int, busy_keys: set[bytes]) -> Iterator[Entry]:
        """The waiting jobs of a priority that are the first of their keys."""
        for entry in self._placed[priority]:
            key = entry.key
            if entry.state == "waiting" and not (key and self._is_blocked(entry, key, busy_keys)):
                yield entry
            if key:
                busy_keys.add(key)

    def _is_blocked(self, entry: Entry, key: bytes, busy_keys: set[bytes]) -> bool:
        """A job that has been delivered holds its key, also against higher priorities."""
        if entry.was_delivered:
            return False
        lower = (jobs for priority, jobs in self._placed.items() if priority < entry.priority)
        return key in busy_keys or any(
            it.was_delivered and it.key == key for jobs in lower for it in jobs
        )

    def _turn_of(self, entry: Entry) -> int:
        return self._turns[entry.priority, entry.message.tenant]

    def _delay(self, entry: Entry, state: str, due: float) -> None:
        entry.state, entry.due = state, due
        self._watch(entry)

    def _watch(self, entry: Entry) -> None:
        self._timed[entry] = None
        self._quiet_until = min(self._quiet_until, _next_change(entry))

    def _make_ready(self, entry: Entry, now: float) -> None:
        entry.state, entry.due = "waiting", inf
        if entry.sequence is None:
            self._place(entry, now)
        if entry.expires == inf:
            del self._timed[entry]

    def _place(self, entry: Entry, now: float) -> None:
        """Adds a job at the end of the queue. Its time to live begins."""
        placed, tenant = self._placed.setdefault(entry.priority, {}), entry.message.tenant
        self._has_tenants |= tenant is not None
        entry.state, entry.put, entry.sequence = "waiting", now, next(self._numbers)
        if not any(it.message.tenant == tenant for it in placed):
            self._turns[entry.priority, tenant] = entry.sequence
        placed[entry] = None
        if ttl := arguments.forever(entry.message.ttl or 0, "ttl"):
            entry.expires = now + ttl
            self._watch(entry)

    def _end(self, entry: Entry, state: str, now: float) -> None:
        entry.state, entry.ended, entry.due = state, now, inf
        self._timed.pop(entry, None)
        self._placed.get(entry.priority, {}).pop(entry, None)


def _next_change(entry: Entry) -> float:
    """A job does not expire while it runs."""
    return inf if entry.state in ("running", "cancelling") else min(entry.due, entry.expires)


def shortened(text: str) -> str:
    """The beginning and the end of a text that is too long to be kept."""
    encoded, gap = text.encode(), " [...] "
    if len(encoded) <= NOTE_BYTES:
        return text
    beginning = encoded[: (NOTE_BYTES - len(gap)) // 3].decode(errors="ignore")
    rest = NOTE_BYTES - len(gap) - len(beginning.encode())
    return beginning + gap + encoded[-rest:].decode(errors="ignore")
