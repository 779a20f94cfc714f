"""The places for jobs in a pool, and their report, in which each is a worker of ``work ls``."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from time import monotonic

from ringway.pool.runs import Run

REPORT_PLACES_MAX, PART_PLACES = 1024, 256
"""The places that are reported, and those of one request."""


@dataclass(slots=True)
class _Place:
    run: Run | None = None
    jobs: int = 0
    done: int = 0
    errors: int = 0


class Places:
    """A handler begins only with a place."""

    def __init__(self, count: int) -> None:
        self._places = [_Place() for _ in range(count)]
        self._free = list(reversed(range(count)))
        self._host = socket.gethostname()

    def occupy(self, run: Run) -> bool:
        """Returns whether the run has a place now."""
        if run.place is None and self._free:
            run.place = self._free.pop()
            self._places[run.place].run = run
        return run.place is not None

    def count(self, run: Run) -> None:
        """Adds the outcome of a run to the figures of its place."""
        if run.place is not None:
            place = self._places[run.place]
            place.jobs += 1
            place.done += run.outcome.kind == "done"
            place.errors += run.outcome.kind in ("failed", "rejected")

    def vacate(self, run: Run) -> None:
        """Frees the place of a run, if it has one."""
        if run.place is not None:
            self._places[run.place].run = None
            self._free.append(run.place)
            run.place = None

    def reports(self) -> Iterator[str]:
        """The parts of the report. Threads and tasks have no restarts or memory of their own."""
        pid, now, rows = os.getpid(), monotonic(), []
        alike = {"pid": pid, "state": "idle", "restarts": 0, "memory_bytes": 0, "recovery_ms": 0}
        for place in self._places[:REPORT_PLACES_MAX]:
            row = {**alike, "jobs": place.jobs, "done": place.done, "errors": place.errors}
            if (run := place.run) and run.began:
                busy_ms = int((now - run.began) * 1000)
                row |= {"state": "busy", "job": str(run.identity[1]), "busy_ms": busy_ms}
            rows.append(row)
        for first in range(0, len(rows), PART_PLACES):
            part = {"first": first, "workers": rows[first : first + PART_PLACES]}
            report = {"host": self._host, "pid": pid, "waiting": 0, **part}
            yield json.dumps(report, separators=(",", ":"))
