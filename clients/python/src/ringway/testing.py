"""Runs tasks and the functions of pools in unit tests, without a server.

with ringway.testing.Pool():
    assert invoice.put(order=7).result() == {"order": 7}

assert thumbnail(ringway.testing.job(b"cat")) == b"CAT"
"""

from __future__ import annotations

import asyncio
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from traceback import format_exception_only
from typing import Any, NoReturn

from ringway import tasks
from ringway.core import arguments
from ringway.core.arguments import Label, Text
from ringway.core.calls import read_call
from ringway.core.control import read_job
from ringway.core.deadline import Timeout
from ringway.core.flows import encoded
from ringway.core.job import ID, SESSION, TENANT, Job, Postpone, Reject, Retry
from ringway.core.options import Options
from ringway.core.records import PAYLOAD_BYTES_MAX, NewMessage
from ringway.errors import Conflict, NoSuchJob
from ringway.tasks import Tasks, running

__all__ = ["Pool", "Put", "job", "running"]

RUNS_MAX = 100_000
"""Attempts of one :meth:`Pool.run`. Delays are skipped, so a task that puts itself never ends."""


def job(
    payload: Text = b"",
    *,
    id: Label | None = None,
    tenant: Label | None = None,
    key: Text | None = None,
    session: Text | None = None,
    headers: Mapping[str, Text] | None = None,
    deliveries: int = 1,
    sequence: int = 0,
    progress: Callable[[Any], object] = bool,
    cancelled: bool | Callable[[], bool] = False,
) -> Job:
    """A job as a pool passes it to its function. ``progress`` is called with each report."""
    labels = {ID: id, TENANT: tenant, SESSION: session}
    given = {**(headers or {}), **{name: it for name, it in labels.items() if it is not None}}
    pairs = arguments.pairs(given, "headers")
    fields = {
        "job": 0,
        "deliveries": deliveries,
        "sequence": sequence,
        "headers_base64": {name: b64encode(value) for name, value in pairs},
        **encoded("payload", payload),
        **({} if key is None else encoded("key", arguments.text(key, "key"))),
    }

    def tell(_: int, message: Text) -> None:
        arguments.payload(message, "the progress")
        progress(message)

    return Job(fields, tell, lambda _: cancelled() if callable(cancelled) else cancelled)


@dataclass
class Put:
    """A job that was put during a test. The arguments have passed through JSON."""

    queue: str
    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    id: str
    tenant: str | None
    delay: float
    exceptions: list[BaseException] = field(default_factory=list)
    """The exception of each failed attempt."""


class Pool:
    """Within its ``with`` block, replaces the server and the workers of all tasks.

    Jobs wait until :meth:`run` is called or a result is asked for. They run one at a time, in the
    order of their puts, without delays, pauses or limits.
    """

    def __init__(self) -> None:
        self.puts: list[Put] = []
        """All jobs that were put, without duplicates."""
        self._entries: dict[tuple[str, str], _Entry] = {}
        self._waiting: list[_Entry] = []
        self._substitute = partial(_Outlet, self)
        self._loop: asyncio.AbstractEventLoop | None = None

    def __enter__(self) -> Pool:
        tasks.substitutes.append(self._substitute)
        return self

    def __exit__(self, *_: object) -> None:
        tasks.substitutes.remove(self._substitute)
        if self._loop:
            self._loop.close()
            self._loop = None

    def run(self) -> None:
        """Runs all jobs, and those that they put. Raises the exception that makes a job dead."""
        for _ in range(RUNS_MAX):
            if not self._waiting:
                return
            entry = self._waiting[0]
            self._attempt(entry)
            if entry.shown["state"] == "dead":
                raise entry.put.exceptions[-1]
        raise RuntimeError("the tasks put jobs without end: ask for the result of one instead")

    def _attempt(self, entry: _Entry) -> None:
        self._waiting.remove(entry)
        delivery = entry.deliver()
        try:
            result = entry.app(delivery)
            entry.complete(result if isinstance(result, str) else self._await(result))
        except Postpone:
            entry.postpone()
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            entry.fail(error, delivery.deliveries_max)
        if entry.shown["state"] in ("retrying", "scheduled"):
            self._waiting.append(entry)

    def _await(self, result: Any) -> str:
        """Uses one loop, as a worker does, in another thread, since the test may have a loop."""
        self._loop = self._loop or asyncio.new_event_loop()
        run: Any = asyncio.run if self._loop.is_running() else self._loop.run_until_complete
        with ThreadPoolExecutor(1) as thread:
            return str(thread.submit(run, result).result())


class _Entry:
    """A job. ``shown`` has the fields with which the server would describe it."""

    def __init__(self, app: Tasks, message: NewMessage, put: Put) -> None:
        self.app, self.message, self.put = app, message, put
        self.shown: dict[str, Any] = {
            "id": put.id,
            "task": put.task,
            "tenant": put.tenant,
            "state": "scheduled" if put.delay or message.at else "waiting",
            "attempts": 0,
            "put_ms": _now_ms(),
            "errors": [],
        }

    def deliver(self) -> Job:
        self.shown.update(state="running", attempts=self.shown["attempts"] + 1)
        return job(
            self.message.payload,
            id=self.put.id,
            tenant=self.put.tenant,
            key=self.message.key,
            deliveries=self.shown["attempts"],
            progress=self.report,
            cancelled=lambda: self.shown["state"] == "cancelling",
        )

    def report(self, message: Text) -> None:
        self.shown["progress"] = arguments.payload(message).decode(errors="replace")

    def complete(self, result: str) -> None:
        if (size := len(result.encode())) > PAYLOAD_BYTES_MAX:
            self.shown["dropped_result_bytes"] = size
        else:
            self.shown["result"] = result
        self.end("done")

    def postpone(self) -> None:
        if self.shown["state"] == "cancelling":
            return self.end("cancelled")
        attempts = self.shown["attempts"] - 1
        self.shown.update(state="retrying" if attempts else "scheduled", attempts=attempts)

    def fail(self, error: BaseException, deliveries_max: int) -> None:
        attempt, text = self.shown["attempts"], "".join(format_exception_only(error)).strip()
        if isinstance(error, Reject | Retry):
            text = str(error) or type(error).__name__
        self.put.exceptions.append(error)
        self.shown["errors"].append({"attempt": attempt, "at_ms": _now_ms(), "error": text})
        if self.shown["state"] == "cancelling":
            self.end("cancelled")
        elif isinstance(error, Reject) or attempt >= (deliveries_max or Options().deliveries_max):
            self.end("dead")
        else:
            self.shown["state"] = "retrying"

    def end(self, state: str) -> None:
        self.shown.update(state=state, ended_ms=_now_ms())


class _Outlet:
    """Answers the requests about one queue."""

    def __init__(self, pool: Pool, app: Tasks) -> None:
        self.name, self._pool, self._app = app.name, pool, app

    def queue(self) -> NoReturn:
        raise RuntimeError("ringway.testing has no queue: test limits and schedules with a server")

    def put(self, payload: str, id: str, attributes: dict[str, Any]) -> bool:
        message = NewMessage(payload, id=id, **attributes)
        message.record()  # refuses wrong attributes
        tenant = None if message.tenant is None else arguments.label(message.tenant, "tenant")
        delay = arguments.forever(message.delay or 0, "delay")
        put = Put(self.name, *read_call(payload.encode()), id, tenant, delay)
        old = self._pool._entries.get((self.name, id))
        if old and not read_job(old.shown).finished:
            if old.shown["state"] == "cancelling":
                raise Conflict("the job with this id was cancelled, and is about to end")
            if old.put.task != put.task or tenant not in (None, old.put.tenant):
                raise Conflict("an unfinished job of another task or tenant has this id")
            return True
        entry = self._pool._entries[self.name, id] = _Entry(self._app, message, put)
        self._pool.puts.append(put)
        self._pool._waiting.append(entry)
        return False

    def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        entry = self._pool._entries.get((self.name, str(value)))
        if entry is None:
            raise NoSuchJob("the queue has no job with this id")
        shown, is_finished = entry.shown, read_job(entry.shown).finished
        match name, shown["state"]:
            case "cancel", "running":
                shown["state"] = "cancelling"
            case "cancel", "scheduled" | "waiting" | "retrying":
                self._pool._waiting.remove(entry)
                entry.end("cancelled")
            case "retry", "scheduled" | "retrying":
                shown["state"] = "waiting"
            case "retry", "dead":
                del shown["ended_ms"]
                shown.update(state="waiting", attempts=0)
                self._pool._waiting.append(entry)
            case "retry", _ if is_finished:
                raise Conflict("the job has ended and has no dead letter: put it again")
            case "delete", _ if is_finished:
                del self._pool._entries[self.name, entry.put.id]
            case "delete", _:
                raise Conflict("the job is not finished: cancel it")
        return shown

    def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        return self.control("show", wait["id"], timeout)

    def sleep(self, seconds: float) -> None:
        if self._pool._waiting:
            self._pool._attempt(self._pool._waiting[0])
        else:  # another thread runs the job
            time.sleep(seconds)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
