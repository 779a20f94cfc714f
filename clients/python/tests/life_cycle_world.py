"""Plays the scenarios of the life cycle with real servers and pools, and compares with the model.

Each scenario has its own queue, pool and thread. The threads meet for the events of the server.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from life_cycle_model import (
    FAILURES,
    KEY,
    PRIORITY,
    RESULT,
    SERVER_EVENTS,
    TENANT,
    Model,
    View,
)
from life_cycle_scenarios import WORLDS, Scenario
from pools import PATIENCE, Pool, family, is_running
from server import (
    Server,
    address_of,
    start_cluster,
    until,
)

import ringway
from ringway.blocking import JobHandle

GRACE = 5
"""Seconds after a restart or a failover within which a pool has to claim its leases."""
PAUSE = 0.1
"""Seconds between two looks at a condition."""
RARELY = f"0 0 1 {(time.gmtime().tm_mon + 5) % 12 + 1} *"
"""A cron expression whose next time is months away."""
TASKS = """
import os, pathlib, signal, time, ringway

def work(job):
    with open("runs", "a") as runs:
        print(job.deliveries, file=runs)
    order = pathlib.Path(f"order-{{len(pathlib.Path('runs').read_text().split())}}")
    while not order.is_symlink():
        time.sleep({pause})
    match os.readlink(order):
        case "fail":
            raise ValueError("out of stock")
        case "reject":
            raise ringway.Reject("declined")
        case "postpone":
            raise ringway.Postpone(0.01)
        case "kill worker":
            os.kill(os.getpid(), signal.SIGKILL)
    return {result!r}

def follow():
    with open("follower", "a") as runs:
        print("ran", file=runs)

def handle(job):
    return follow() if b"follow" in job.payload else work(job)

if {is_task}:
    handle = ringway.Tasks("unused")
    handle.task(name="work", retries={retries})(lambda *_: work(ringway.current_job()))
    handle.task(follow)
"""
"""The function waits for its order. That is a link, since a link appears with its whole text."""
WORK, FOLLOW = json.dumps({"task": "work"}), json.dumps({"task": "follow"})


class World:
    """One host or a cluster. It ends its processes when ``stack`` is closed."""

    def __init__(self, stack: ExitStack, folder: Path, name: str) -> None:
        self.folder = folder
        self.events = WORLDS[name]
        flags = "--partitions=4", "--spin=0s", "--log=error"
        if name == "one host":
            self._hosts = [stack.enter_context(Server(folder, f"--data={folder}/data", *flags))]
        else:
            self._hosts = start_cluster(stack, folder, *flags)
        self._leader = self._hosts[0]
        self.address = address_of(self._hosts)
        self.client = stack.enter_context(ringway.connect(self.address, timeout=PATIENCE))
        self._ended_before: dict[str, Counter[str]] = {}
        self._scraped = 0.0, self._ended_before
        self._scraping = threading.Lock()
        self._term = self._ask_for_term()
        self.overload: str | None = None
        """What a machine that is too busy has added to the scripts."""

    def suffer(self, event: str, are_pools_back: Callable[[], bool]) -> None:
        """Causes an event, and waits until the leases that no pool has claimed have ended."""
        self.check_term()
        other = next((host for host in self._hosts if host is not self._leader), self._leader)
        if event == "move leader":
            other.ask("cluster", "lead", other.ask("cluster", "ls")["host"])
            self._leader = other
        elif event == "kill leader":
            self._leader.stop()
            self._hosts.remove(self._leader)
            until(self._find_leader, PATIENCE, pause=3 * PAUSE)
        else:
            self._leader.restart(signal.SIGTERM if event == "stop server" else signal.SIGKILL)
        served = time.monotonic()
        self._term = self._ask_for_term()
        until(are_pools_back, PATIENCE, lambda: f"a pool is missing after {event!r}", 3 * PAUSE)
        if (seconds := time.monotonic() - served) > GRACE - 1:
            self.overload = f"the pools needed {seconds:.1f} s to return after {event!r}"
        time.sleep(max(0, GRACE + 0.5 - seconds))
        self._ended_before = self._scrape()

    def check_term(self) -> None:
        """Notes an election that no event has caused. A host that has ended is an error."""
        assert all(is_running(host.pid) for host in self._hosts), "a server has ended by itself"
        if self._ask_for_term() != self._term:
            self.overload = "the cluster has held an election by itself"
            until(self._find_leader, PATIENCE, pause=3 * PAUSE)

    def ended(self, queue: str) -> dict[str, int]:
        """The ends that the metric has counted since the last event. Threads share a request."""
        asked = time.monotonic()
        with self._scraping:
            if self._scraped[0] < asked:
                self._scraped = time.monotonic(), self._scrape()
            ended = self._scraped[1].get(queue, Counter())
        return dict(ended - self._ended_before.get(queue, Counter()))

    def _scrape(self) -> dict[str, Counter[str]]:
        url = f"http://{self._leader.address}/metrics"
        with build_opener(ProxyHandler({})).open(url, timeout=PATIENCE) as page:
            text = page.read().decode()
        ended: dict[str, Counter[str]] = {}
        line = r'ringway_queue_jobs_ended_total\{queue="(.*)",state="(.*)"\} (\d+)'
        for queue, state, count in re.findall(line, text):
            ended.setdefault(queue, Counter())[state] = int(count)
        return ended

    def _find_leader(self) -> bool:
        with suppress(subprocess.CalledProcessError):  # during the election
            members = self._hosts[0].ask("cluster", "ls")["members"]
            leaders = [it["clients"] for it in members if it["role"] == "leader"]
            self._leader = next((it for it in self._hosts if it.address in leaders), self._leader)
        return self._leader in self._hosts

    def _ask_for_term(self) -> int:
        return self._leader.ask("cluster", "ls")["term"] if len(self._hosts) > 1 else 0


class Wait:
    """Waits for a job in a thread. It stands in for the queue, to see when the job was found."""

    def __init__(self, queue: ringway.Queue, id: str) -> None:
        self.name, self.control, self.sleep = queue.name, queue.control, queue.sleep
        self.id = id
        self.end: str | None = None
        self._queue = queue
        self._has_found = threading.Event()
        threading.Thread(target=self._wait, daemon=True).start()
        assert self._has_found.wait(PATIENCE), f"the wait has ended with {self.end}"

    def wait_for_job(self, wait: dict[str, Any], timeout: Any) -> Any:
        if wait["found"]:
            self._has_found.set()
        return self._queue.wait_for_job(wait, timeout)

    def _wait(self) -> None:
        try:
            self.end = JobHandle(self, self.id, bytes).wait().state
        except ringway.RingwayError as error:
            self.end = type(error).__name__


class Play:
    """The real counterpart of the model: it carries out actions, and observes views."""

    def __init__(self, world: World, name: str, scenario: Scenario) -> None:
        self.world, self.name, self.scenario = world, name, scenario
        self.setup, self.has = scenario.setup, scenario.setup.has
        self.model = Model(self.setup)
        self.failure: str | None = None
        self._played = 0
        self._reply: object = None
        self._wait: Wait | None = None
        self._follower: str | None = None
        self._tenant = TENANT if self.has("tenant") else None
        self._key = KEY if self.has("key") else None
        self._id = "order-7" if self.has("id") else None
        """The id of the put, which belongs to the instance if the job is a step."""
        (world.folder / name).mkdir()
        self.pool = Pool(world.client, world.address, name, world.folder / name)
        self.queue = self.pool.queue
        self._declare()

    def advance(self, patience: float = PATIENCE) -> None:
        """Plays up to the next event of the server. The first difference ends the scenario."""
        script = self.scenario.script
        try:
            while self.failure is None and self._played < len(script):
                action = script[self._played]
                self._reply = self._try(action)
                self.model.apply(action)
                self._compare(action, patience)
                self._played += 1
                if self._played < len(script) and script[self._played] in SERVER_EVENTS:
                    return
        except Exception as error:
            why = str(error) if isinstance(error, AssertionError) else traceback.format_exc()
            place = f"action {self._played + 1}, {script[self._played]!r}"
            self.failure = f"{self.name}\n{self.scenario}\nafter {place}: {why}"

    def is_pool_back(self) -> bool:
        """Whether the pool has subscribed again, if it has a job that needs its lease."""
        if self.failure or self.model.state != "running":
            return True
        return any(group.figures["subscriptions"] for group in self.queue.groups())

    def close(self) -> None:
        """Kills the pool, and waits until its workers have ended too."""
        if self.pool.process:
            members = family(self.pool.process.pid)
            self.pool.process.kill()
            self.pool.process.wait()
            until(lambda: not any(map(is_running, members)), PATIENCE, pause=PAUSE)
            self.pool.process = None

    def _compare(self, action: str, patience: float) -> None:
        expected, seen = self.model.view(), View()
        if self.model.state == "absent":
            return
        if self._reply == expected["reply"] in ("stored", "started"):
            return  # the queue now has a new job, which the model does not follow

        def agrees() -> bool:
            if action == "read the metric":
                self._reply = self.world.ended(self.name)
            if self.setup.has_id and self.setup.is_resent and action in FAILURES:
                self._find_job()
            seen.update({name: self._observe(name) for name in expected})
            return seen == expected

        def explain() -> str:
            wrong = (name for name in expected if seen[name] != expected[name])
            return "; ".join(f"{it} is {seen[it]!r} instead of {expected[it]!r}" for it in wrong)

        until(agrees, patience, explain, PAUSE)

    def _observe(self, name: str) -> object:
        match name:
            case "reply":
                return self._reply
            case "runs":
                return len(self.pool.read("runs").split())
            case "attempts of the runs":
                return [int(attempt) for attempt in self.pool.read("runs").split()]
            case "runs of the follower":
                return len(self.pool.read("follower").split())
            case "dead letters":
                with suppress(ringway.NoSuchQueue):
                    return self.world.client.open(f"{self.name}.dead").stat()["messages"]
                return 0
            case "waiting, leased":
                [group] = (it.figures for it in self.queue.groups() if it.name == "default")
                return group["ready"] + group["blocked"], group["leased"] + group["delayed"]
            case "state" | "attempts":
                with suppress(ringway.NoSuchJob, ringway.NoSuchQueue):
                    return getattr(self._job.details(), name)
                return None
            case "wait":
                return self._wait and self._wait.end
            case "instance":
                return self._instance.state().state
            case "answers":
                return [_answer_of(it.record) for it in self._replies.browse()]
        raise ValueError(f"a view has no {name!r}")

    def _declare(self) -> None:
        client, has, attempts = self.world.client, self.has, self.setup.attempts
        options: dict[str, Any] = {"backoff": 0.01, "when_full": "drop-oldest"}
        options["deliveries_max"] = attempts.get("queue attempts")
        if has("tracking"):
            options["track"] = "1h"
        if has("limit"):
            options |= {"tenant_concurrency" if has("tenant") else "concurrency": 1}
            options |= {"tenant_rate" if has("tenant") else "rate": "1000/s"}
        if has("expiry") and has("step", "schedule"):
            options["ttl"] = "1h"
        self.queue.alter(**options)
        if has("group"):
            self._other_group = self.queue.group("audit")
        if has("call"):
            self._replies = client.declare(f"ringway-replies/{self.name}")
        self._flow = client.flow(self.name)
        if has("step"):
            step = f'[work]\nqueue = "{self.name}"\n'
            if has("task attempts"):
                step += 'task = "work"\n'
            if has("header attempts"):
                step += f'retries = {attempts["header attempts"] - 1}\npause = "10ms"\n'
            self._flow.define(step)
        self._entrance = client.open(f"{self.name}.flow") if has("step") else self.queue

    def _try(self, action: str) -> object:
        try:
            return self._act(action)
        except (ringway.Conflict, ringway.NoSuchJob) as refusal:
            return type(refusal).__name__

    def _act(self, action: str) -> object:
        queue = self.queue
        match action:
            case "put":
                self._begin()
            case "pause":
                queue.pause("takes")
            case "resume":
                queue.resume()
                if not self.pool.process:
                    self._start_pool()
            case "follow":
                placed = queue.put(FOLLOW, key=self._key, tenant=self._tenant)
                self._follower = f"@{placed.sequence}"
            case "succeed" | "fail" | "reject" | "postpone" | "kill worker":
                (self.pool.folder / f"order-{len(self.model.runs)}").symlink_to(action)
            case "kill pool":
                self.close()
                if not self.model.is_paused:
                    self._start_pool()
            case "cancel":
                return self._job.cancel()
            case "cancel instance":
                self._instance.cancel(stop=True)
            case "expire":
                # A time to live that is short from the start could end before its turn.
                queue.alter(ttl=0.001)
                until(lambda: not list(queue.browse()), PATIENCE, pause=PAUSE)
                queue.alter(ttl=0)
            case "purge":
                queue.purge()
            case "remove":
                queue.remove([it.sequence for it in queue.browse()])
            case "drop":
                queue.alter(messages_max=1)
                self._act("follow")
                queue.alter(messages_max=1000)
            case "delete queue":
                self.close()  # a pool would create the queue again
                queue.delete()
            case "redrive":
                return "revived" if queue.redrive(allow_partial=True).moved else None
            case "retry":
                self._job.retry()
                return "revived"
            case "browse":
                [record] = (it.record for it in queue.browse())
                tenant = dict(record.headers).get("ringway-tenant", b"").decode()
                values = {"tenant": tenant, "key": record.key, "priority": record.priority}
                return {name: value for name, value in values.items() if value}
            case "put again" | "put for another tenant" if self.has("call") and self.has("step"):
                self._put(self._tenant if action == "put again" else "another shop")
            case "put again":
                return "duplicate" if self._put(self._tenant).duplicate else "stored"
            case "put for another tenant":
                return self._put("another shop")
            case "let the schedule fire":
                return self._fire()
            case "read the other group":
                payloads = []
                while taken := self._other_group.take(acknowledged=True):
                    payloads += [message.payload for message in taken]
                return sum(b"work" in payload for payload in payloads)
        return None

    def _begin(self) -> None:
        """Puts the job, finds its ids, and begins to wait for it."""
        if self.has("schedule"):
            self._set_schedule(RARELY)
            self._id = self._entrance.run_schedule("nightly").last_id
        else:
            self._put(self._tenant)
        until(lambda: list(self.queue.browse()), PATIENCE, pause=PAUSE)
        if self.has("step"):
            [instance] = self._flow.runs()
            self._instance = self._flow.run(instance.id)
        if self.setup.has_id:
            self._find_job()

    def _find_job(self) -> None:
        """Follows the unfinished job, which is a new one after a step was sent again."""
        for job in self.queue.jobs():
            is_followed = self._wait and self._wait.id == job.id
            if not (job.finished or is_followed or job.id == self._follower):
                self._job, self._wait = self.queue.job(job.id), Wait(self.queue, job.id)

    def _put(self, tenant: str | None) -> ringway.Placed:
        """A call is put by hand, so that it has all features and its answers can be counted."""
        has, headers = self.has, {}
        if has("call"):
            headers["ringway-reply-to"] = self._replies.name
            headers |= {"ringway-correlation": tenant or "1", "ringway-parts": "1"}
        if has("header attempts") and not has("step"):
            headers["ringway-attempts"] = str(self.setup.attempts["header attempts"])
        if has("task attempts") and not has("step", "schedule"):
            headers["ringway-task"] = "work"
        return self._entrance.put(
            WORK,
            id=self._id,
            tenant=tenant,
            key=self._key,
            priority=PRIORITY if has("priority") else 0,
            ttl=3600 if has("expiry") else None,
            headers=headers,
            # The run of a schedule has other headers.
            keep_earlier=has("schedule"),
        )

    def _start_pool(self) -> None:
        attempts = self.setup.attempts
        retries = attempts.get("task attempts", 1) - 1
        is_task = self.has("task attempts")
        code = TASKS.format(pause=PAUSE, result=RESULT, is_task=is_task, retries=retries)
        limit = attempts.get("pool attempts")
        self.pool.start(code, *(["--deliveries-max", str(limit)] if limit else []), workers=2)

    def _set_schedule(self, cron: str) -> ringway.Schedule:
        return self._entrance.set_schedule("nightly", WORK, cron=cron, tenant=self._tenant)

    def _fire(self) -> str:
        """Lets the schedule reach one of its times."""
        before = self._set_schedule("* * * * * *")
        until(lambda: self._entrance.schedules() != [before], PATIENCE, pause=3 * PAUSE)
        return "left out" if self._set_schedule(RARELY).last_id == self._id else "started"


def _answer_of(record: Any) -> str:
    """The kind of an answer, or the result without the quotes of a task's JSON."""
    part: bytes = dict(record.headers).get("ringway-part", record.payload)
    return part.decode().strip('"')


def play(world: World, scenarios: list[Scenario]) -> list[str]:
    """Plays scenarios side by side, and returns their differences from the model."""
    with ThreadPoolExecutor(len(scenarios)) as threads:
        plays = [Play(world, f"job-{n}", scenario) for n, scenario in enumerate(scenarios)]
        try:
            list(threads.map(Play.advance, plays))
            for event in world.events:
                world.suffer(event, lambda: all(it.is_pool_back() for it in plays))
                list(threads.map(Play.advance, plays))
            world.check_term()
        finally:
            list(threads.map(Play.close, plays))
        return [it.failure for it in plays if it.failure]
