"""The rules by which the server orders, retries and ends the jobs of a queue: see docs/jobs.md.

It runs no task and reads no clock. Times are seconds since 1970. tests/task_cases.txt has the cases
in which it is compared with the server.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Any

from ringway.core import arguments
from ringway.core.job import ATTEMPTS, SESSION, TASK
from ringway.core.options import Options
from ringway.core.records import PAYLOAD_BYTES_MAX, NewMessage
from ringway.errors import Conflict, NoSuchJob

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
    errors: list[dict[str, Any]] = field(default_factory=list)
    notes: dict[str, Any] = field(default_factory=dict)
    """Its progress and its result."""

    @property
    def task(self) -> str:
        """The name of its task."""
        return self.headers[TASK].decode()

    @property
    def key(self) -> bytes | None:
        """The key of its message. A session orders its jobs in the same way."""
        key = self.message.key
        return self.headers.get(SESSION) if key is None else arguments.text(key, "key")

    @property
    def priority(self) -> int:
        """The priority of its message."""
        return arguments.whole(self.message.priority or 0, "priority")

    def report(self, progress: arguments.Text) -> None:
        """Keeps a report of progress."""
        if isinstance(progress, str):  # the surrogates of a file name stand for its bytes
            progress = progress.encode(errors="surrogateescape")
        self.notes["progress"] = shortened(bytes(progress).decode(errors="replace"))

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
        self._timers: list[tuple[float, int, Entry]] = []
        """A heap of the times at which jobs are due or expire. Some may be outdated."""
        self._lines: dict[int, dict[object, dict[Entry, None]]] = {}
        """The unfinished jobs that have a sequence: by priority, by tenant in the order of their
        turns, and in the order of their sequences."""
        self._keyed: dict[tuple[int, bytes], dict[Entry, None]] = {}
        """Those with a key, by priority and key."""
        self._holders: dict[bytes, Entry] = {}
        """The unfinished job of each key that has been delivered."""
        self._numbers = count()

    def put(self, message: NewMessage, now: float) -> Entry | None:
        """Returns the new job, or None if the message is a duplicate."""
        message.check()
        delay = arguments.forever(message.delay or 0, "delay")
        at = None if message.at is None else arguments.moment(message.at, "at") / 1000
        headers = dict(arguments.pairs(message.headers, "headers"))
        entry = Entry(message, str(message.id), headers, now)
        if (old := self.jobs.get(entry.id)) and old.state not in FINISHED:
            if old.state == "cancelling":
                raise Conflict("the job with this id was cancelled, and is about to end")
            if old.task != entry.task or message.tenant not in (None, old.message.tenant):
                raise Conflict("an unfinished job of another task or tenant has this id")
            earlier = old.message.payload, old.message.key
            if earlier != (message.payload, message.key) and not message.keep_earlier:
                raise Conflict("an unfinished job with another payload or key has this id")
            return None
        self.jobs[entry.id] = entry
        due = now + delay if at is None else at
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
                entry.attempts, entry.ended = 0, inf
                self._place(entry, now)
            case "retry", state if state in FINISHED:
                raise Conflict("the job has ended and has no dead letter: put it again")
            case "delete", state if state in FINISHED:
                del self.jobs[entry.id]
            case "delete", _:
                raise Conflict("the job is not finished: cancel it")

    def next_change(self) -> float:
        """When the next job is due or expires."""
        while self._timers and self._timers[0][0] != _next_change(self._timers[0][2]):
            heappop(self._timers)
        return self._timers[0][0] if self._timers else inf

    def pass_time(self, now: float) -> list[Entry]:
        """Ends the delays and the jobs whose time is over. Returns these jobs."""
        expired = []
        while self.next_change() <= now:
            time, _, entry = heappop(self._timers)
            if time == entry.due:
                self._make_ready(entry, time)
            else:
                self._end(entry, "expired", time)
                expired.append(entry)
        return expired

    def forget(self, since: float, now: float) -> None:
        """Forgets the outcomes whose time of tracking has ended between two times."""
        for entry in list(self.jobs.values()):
            if entry.state != "dead" and since < entry.ended + self._track_seconds <= now:
                del self.jobs[entry.id]

    def next_ready(self) -> Entry | None:
        """The job that a worker would get now."""
        for priority in sorted(self._lines, reverse=True):
            for line in self._lines[priority].values():
                for entry in line:
                    if entry.state == "waiting" and self._has_its_key(entry):
                        return entry
        return None

    def begin(self, entry: Entry) -> None:
        """Begins an attempt."""
        entry.state, entry.attempts = "running", entry.attempts + 1
        lines = self._lines[entry.priority]
        lines[entry.message.tenant] = lines.pop(entry.message.tenant)
        if entry.key:
            self._holders[entry.key] = entry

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
        if self._options.deliveries_max not in (0, Options().deliveries_max):
            limit = min(limit, self._options.deliveries_max)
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

    def _has_its_key(self, entry: Entry) -> bool:
        """A job that has been delivered holds its key, also against higher priorities."""
        if not (key := entry.key):
            return True
        return entry is (self._holders.get(key) or next(iter(self._keyed[entry.priority, key])))

    def _delay(self, entry: Entry, state: str, due: float) -> None:
        entry.state, entry.due = state, due
        self._set_timer(entry)

    def _set_timer(self, entry: Entry) -> None:
        if (time := _next_change(entry)) != inf:
            heappush(self._timers, (time, next(self._numbers), entry))

    def _make_ready(self, entry: Entry, now: float) -> None:
        entry.state, entry.due = "waiting", inf
        if entry.sequence is None:
            self._place(entry, now)
        else:
            self._set_timer(entry)

    def _place(self, entry: Entry, now: float) -> None:
        """Adds a job at the end of the queue. Its time to live begins."""
        entry.state, entry.put, entry.sequence = "waiting", now, next(self._numbers)
        entry.expires = now + (arguments.forever(entry.message.ttl or 0, "ttl") or inf)
        lines = self._lines.setdefault(entry.priority, {})
        lines.setdefault(entry.message.tenant, {})[entry] = None
        if entry.key:
            self._keyed.setdefault((entry.priority, entry.key), {})[entry] = None
        self._set_timer(entry)

    def _end(self, entry: Entry, state: str, now: float) -> None:
        entry.state, entry.ended, entry.due, entry.expires = state, now, inf, inf
        if entry.sequence is None:
            return
        _leave(self._lines[entry.priority], entry.message.tenant, entry)
        if key := entry.key:
            _leave(self._keyed, (entry.priority, key), entry)
            if self._holders.get(key) is entry:
                del self._holders[key]


def _leave(lines: dict[Any, dict[Entry, None]], name: object, entry: Entry) -> None:
    del lines[name][entry]
    if not lines[name]:
        del lines[name]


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
