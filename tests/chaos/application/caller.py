"""A user of the application: makes calls and starts instances until its standard input ends.

Each call, instance or task is a case. This program notes requests and replies for the judge.
"""

import argparse
import json
import os
import random
import re
import select
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TypeVar

import ringway

import controlled
import ledger
from workflows import DEFINITIONS

T = TypeVar("T")

CALLS = ["plain", "plain", "long", "stumbling", "broken", "rejected", "session", "stream"]
CALLS += ["counted"] * 6
KINDS = [*CALLS, *DEFINITIONS, "fan", "fan", "parent", "saga", "saga", "saga"]
TASKS = ["unique", "revoked", "revoked", "replayed"]
TASKS_AT_ONCE = 4
"""Tasks come in groups, so that they reach the limits of their queue."""
PAUSE_SECONDS = 0.4
"""The mean time between two cases."""
THREADS_MAX = 24
"""The most threads with open cases. With this limit a slow host gets less load."""
POLL_SECONDS = 0.2


class User:
    """The queues and workflows of a user in one round."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self.name: str = arguments.user
        self.prefix: str = arguments.prefix
        self.patience: float = arguments.patience
        self.numbers = count(1)
        self.client = ringway.connect(arguments.address, token_file=arguments.token_file)
        # Without a limit on deliveries, a job becomes a dead letter only if it fails.
        declare = partial(self.client.declare, deliveries_max=0)
        self.queues = {
            name: self.insist(partial(declare, self.prefix + name))
            for name in ["jobs", "scripts", "held"]
        }
        self.insist(partial(self.queues["held"].pause, "takes"))
        self.flows = {name: self.client.flow(self.prefix + name) for name in DEFINITIONS}
        for name, definition in DEFINITIONS.items():
            self.insist(partial(self.flows[name].define, definition.replace("@", self.prefix)))
        self.producer = Producer(self, arguments)

    def polls(self) -> Iterator[None]:
        """Yields again and again, with pauses, until the patience has ended."""
        until = time.monotonic() + self.patience
        while time.monotonic() < until:
            yield
            time.sleep(POLL_SECONDS)

    def insist(self, request: Callable[[], T], *final: type[Exception]) -> T:
        """Repeats a request whose repeat is harmless until it succeeds, or has a final error."""
        for _ in self.polls():
            try:
                return request()
            except (ringway.Forbidden, ringway.NoSuchInstance, *final):
                raise
            except ringway.RingwayError:
                continue
        return request()

    def new_case(self) -> str:
        """A name that no other case of the round has."""
        return f"{self.name}-{next(self.numbers)}"

    def calls(self, queue: str, kind: str, cases: list[str]) -> None:
        """Sends all calls, in their order, and then waits for each."""
        session = cases[0] if kind == "session" else None

        def send(case: str) -> ringway.Call:
            ledger.note("asked", case=case, kind=kind, session=session)
            # The counted sessions last for the whole round, and their calls come from many threads.
            own = f"{self.name}.{queue}.{hash(case) % 2}" if kind == "counted" else session
            call = self.queues[queue].call
            return call(case, session=own, headers={"step": kind}, timeout=self.patience)

        for _ in self.polls():
            sent = [(case, self.insist(partial(send, case))) for case in cases]
            cases = [case for case, call in sent if not has_outcome(case, kind, call)]
            if not cases:
                return

    def instance(self, kind: str, case: str, delay: float) -> None:
        """Starts an instance, cancels it if its kind says so, and waits for its end."""
        ledger.note("asked", case=case, kind=kind, session=None)
        try:
            run = self.insist(partial(self.flows[kind].start, case, id=case))
            if kind == "cancelled":
                any(ledger.mark(case, "begun").exists() for _ in self.polls())
            if kind in ("cancelled", "withdrawn", "withdrawn-child"):
                time.sleep(delay)
                self.insist(run.cancel)
            states = (self.insist(run.state) for _ in self.polls())
            state = next((it for it in states if it.state != "running"), None)
            if state is None:
                note_outcome(case, "missing", repr(self.insist(run.state)))
            else:
                note_outcome(case, state.state, state.stuck or (state.result or b"").decode())
            if kind == "late":
                # Otherwise the late result would let the instance continue.
                self.insist(run.cancel)
        except ringway.RingwayError as error:
            note_outcome(case, "missing", repr(error))
        finally:
            if kind in ("cancelled", "late"):
                ledger.mark(case, "open").touch()

    def work(self, chance: random.Random) -> None:
        """Begins cases until the standard input ends, and waits for them."""
        threads: list[threading.Thread] = []
        while not select.select([sys.stdin], [], [], chance.uniform(0, 2 * PAUSE_SECONDS))[0]:
            threads = [thread for thread in threads if thread.is_alive()]
            if len(threads) >= THREADS_MAX:
                continue
            kind, queue = chance.choice(KINDS), chance.choice(["jobs", "scripts"])
            if kind == "session":
                task = partial(self.calls, "jobs", kind, [self.new_case() for _ in range(3)])
            elif kind in CALLS:
                task = partial(self.calls, queue, kind, [self.new_case()])
            else:
                task = partial(self.instance, kind, self.new_case(), chance.uniform(0, 0.3))
            threads.append(threading.Thread(target=task))
            threads[-1].start()
            if chance.random() < 0.2:
                threads += self.producer.begin(chance)
        for thread in threads:
            thread.join()

    def count_messages(self) -> int:
        """The messages in the queues of pools."""
        figures = [self.insist(queue.stat) for queue in self.queues.values()]
        return sum(it[name] for it in figures for name in ["ready", "leased", "delayed", "blocked"])

    def finish(self) -> None:
        """Lets steps run that should have been withdrawn, and notes the dead letters."""
        self.producer.finish()
        if all(self.count_messages() for _ in self.polls()):
            ledger.note("left", user=self.name, messages=self.count_messages())
        self.insist(self.queues["held"].resume)
        # Its pool has one worker, so all earlier messages have run before this call returns.
        self.calls("held", "plain", [self.new_case()])
        for listed in self.insist(partial(self.client.queues, self.prefix)):
            if listed.name.endswith(".dead"):
                self.note_dead_letters(listed.name)

    def note_dead_letters(self, queue: str) -> None:
        """Notes the messages of a queue of dead letters."""
        for letter in self.insist(lambda: list(self.client.open(queue).browse())):
            if re.search(b'"(tick|mourn)"', letter.payload):  # no case; its worker was killed
                continue
            headers = {name: value.decode() for name, value in letter.record.headers}
            ledger.note(
                "dead",
                case=re.findall(r"[a-z]+-\d+", letter.payload.decode())[0],
                error=headers.get("ringway-error", ""),
                has_traceback="ringway-traceback" in headers,
            )


class Producer:
    """The tasks and the schedule of a user, in a queue with limits."""

    def __init__(self, user: User, arguments: argparse.Namespace) -> None:
        self.user = user
        self.cases: list[str] = []
        self.kinds = [*TASKS, "novel", "novel", "doomed"]
        name = user.prefix + "limited"
        options = {"deliveries_max": 0, "dedup": user.patience, **controlled.CONTROLS}
        self.queue = user.insist(partial(user.client.declare, name, **options))
        user.queues["limited"] = self.queue
        self.app = controlled.make(name, address=arguments.address, token_file=arguments.token_file)
        rule = {"payload": self.app.tasks["tick"].payload(), "cron": "* * * * * *", "overlap": True}
        user.insist(lambda: self.app.queue.set_schedule(user.name, **rule))

    def begin(self, chance: random.Random) -> list[threading.Thread]:
        """Begins a group of cases. Short ones reach the rates, and long ones the concurrency."""
        threads, seconds = [], chance.choice([0, 0.4])
        for _ in range(TASKS_AT_ONCE):
            self.cases.append(self.user.new_case())
            kind = chance.choice(self.kinds)
            traits = kind, chance.choice("abc"), seconds, chance.uniform(0, 0.5)
            threads.append(threading.Thread(target=self.task, args=(self.cases[-1], *traits)))
            threads[-1].start()
        return threads

    def task(self, case: str, kind: str, tenant: str, seconds: float, pause: float) -> None:
        """Puts a job twice, cancels or replays it if its kind says so, and waits for its end."""
        ledger.note("asked", case=case, kind=kind, session=None)
        # The delay keeps the job unfinished until the second put, which would be ready at once.
        task = self.app.tasks["novel" if kind == "novel" else "work"]
        handler = {"on_failure": "mourn"} if kind == "doomed" else {}
        first, second = (
            partial(task.options(id=case, tenant=tenant, delay=delay, **handler).put, case)
            for delay in ("1d", 0)
        )
        job = self.user.insist(partial(first, kind, seconds))
        assert self.user.insist(partial(second, kind, seconds)).duplicate, f"{case} is stored twice"
        with suppress(ringway.RingwayError):  # the outcome shows the consequence
            self.retry(case, "scheduled")
            if kind == "replayed":
                job.wait(self.user.patience)
                ledger.mark(case, "open").touch()
                self.retry(case, "dead")
            if kind == "revoked":
                time.sleep(pause)
                if self.user.insist(job.cancel, ringway.NoSuchJob) == "cancelled":
                    assert self.user.insist(job.state) == "cancelled", f"{case} has returned"
            job.wait(self.user.patience)
        self.note_job("outcome", case)
        self.note_schedule()

    def retry(self, case: str, state: str) -> None:
        """Retries a job until it has left a state. A blind repeat could replay it twice."""
        job = self.app.job(case)
        self.user.insist(lambda: job.state() == state and job.retry(), ringway.NoSuchJob)

    def note_job(self, entry: str, case: str) -> None:
        """Notes the outcome that the queue has for a job."""
        state, text, attempts = "missing", "the queue does not know it", 0
        with suppress(ringway.NoSuchJob):
            job = self.user.insist(self.app.job(case).details, ringway.NoSuchJob)
            text, attempts = repr(job), job.attempts
            if job.state == "done":
                state, text = "done", json.loads(job.result)["text"] if job.result else ""
            elif job.state in ("cancelled", "dead"):
                state, text = job.state.replace("dead", "failed"), repr(job.errors)
        ledger.note(entry, case=case, state=state, text=text, bytes=len(text), attempts=attempts)

    def note_schedule(self) -> str | None:
        """Notes and returns the id of the schedule's last job."""
        [schedule] = self.user.insist(self.queue.schedules)
        if schedule.last_id:
            ledger.note("fired", id=schedule.last_id)
        return schedule.last_id

    def finish(self) -> None:
        """Waits for one more run of the schedule, pauses it, and asks for all outcomes again."""
        last = self.note_schedule()
        assert any(self.note_schedule() != last for _ in self.user.polls()), "the schedule is stuck"
        self.user.insist(partial(self.queue.pause_schedule, self.user.name))
        for case in self.cases:
            self.note_job("recalled", case)


def has_outcome(case: str, kind: str, call: ringway.Call) -> bool:
    """Waits for a call and notes its outcome. Returns false if it had no effect."""
    try:
        if kind == "stream":
            parts = [(it.attempt, it.payload.decode()) for it in call if not it.is_result]
            ledger.note("streamed", case=case, parts=parts)
        note_outcome(case, "done", call.result().decode())
    except ringway.JobFailed as error:
        note_outcome(case, "failed", str(error))
    except ringway.RingwayError as error:
        if error.fate is not ringway.Fate.UNKNOWN:
            return False
        is_cut = isinstance(error, ringway.ConnectionLost)
        note_outcome(case, "disconnected" if is_cut else "missing", repr(error))
    return True


def note_outcome(case: str, state: str, text: str) -> None:
    """Notes how a case has ended. The dots that fill a long result are only counted."""
    short = text.rstrip(".") if state == "done" else text
    ledger.note("outcome", case=case, state=state, text=short[:2000], bytes=len(text))


def abort(failure: threading.ExceptHookArgs) -> None:
    """Ends the process after an exception in a thread, so that the run notices it."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    """Works for one round."""
    parser = argparse.ArgumentParser()
    for name in ["--address", "--token-file", "--user", "--prefix", "--seed"]:
        parser.add_argument(name, required=True)
    parser.add_argument("--patience", type=float, required=True)
    arguments = parser.parse_args()
    threading.excepthook = abort
    user = User(arguments)
    ledger.note("ready")
    user.work(random.Random(arguments.seed))
    user.finish()


if __name__ == "__main__":
    main()
