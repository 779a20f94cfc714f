"""How often a job runs: the limits of attempts, postponements, lost pools and restarts."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from operating import client_fixture, command, http, take  # noqa: F401
from pools import PATIENCE, Mode, Pool, both_modes, is_running, pool_fixture  # noqa: F401
from server import Proxy, Server, free_port, serving, start_cluster, until

import ringway
from ringway import testing

TASKS = """
import os, time, ringway

app = handle = ringway.Tasks(os.environ["QUEUE"])

def work(end):
    with open(f"runs-{ringway.current_job().id}", "a") as file:
        file.write("x")
    if end == "crash":
        os._exit(1)
    time.sleep(3600 if end == "hang" else 0)
    raise ValueError("no paper")

app.task(name="once", retries=0)(work)
app.task(name="four_times", retries=3)(work)
app.task(name="unlimited")(work)
"""
WRAPPER = """
def handle(job):
    return app(job)
"""
HOLDS = """
import os, time

def handle(job):
    if job.payload == b"long":
        with open("begun", "a") as file:
            print(job.id, file=file)
        while not os.path.exists("finish"):
            time.sleep(0.02)
    return "fine"
"""


def start_tasks(pool: Pool, *flags: str, code: str = TASKS, ceiling: int = 2) -> None:
    pool.queue.alter(deliveries_max=ceiling, backoff=0.01, track="1h")
    pool.start(code, *flags, workers=2, QUEUE=pool.queue.name)


def runs(pool: Pool, task: str, end: str, attempts: int | None = None) -> int:
    """How often a job that always fails runs. The server must have counted the same."""
    id = f"{task}-{end}-{attempts}"
    headers = {} if attempts is None else {"ringway-attempts": str(attempts)}
    pool.queue.put(json.dumps({"task": task, "args": [end]}), id=id, headers=headers)
    job = pool.queue.job(id).wait(PATIENCE)
    assert (job.state, job.attempts) == ("dead", len(pool.read(f"runs-{id}")))
    return job.attempts


def kill(pool: Pool) -> None:
    """Kills a pool, and waits until the server has taken its jobs back."""
    assert pool.process
    pool.process.kill()
    pool.process.wait()
    pool.wait(lambda: pool.queue.stat()["leased"] == 0)


def begun(pool: Pool) -> list[str]:
    return pool.read("begun").split()


@both_modes
@pytest.mark.parametrize("code", [TASKS, TASKS + WRAPPER], ids=["direct", "wrapped"])
def test_a_task_has_its_own_limit_up_to_that_of_the_queue(
    pool: Pool, mode: Mode, code: str
) -> None:
    start_tasks(pool, *mode, code=code, ceiling=5)
    assert runs(pool, "once", "crash") == 1
    assert runs(pool, "four_times", "raise") == 4
    assert runs(pool, "unlimited", "raise") == 5
    assert runs(pool, "once", "raise", attempts=9) == 5


@pytest.mark.parametrize("end", ["raise", "crash"])
def test_the_order_of_limits_is_header_task_pool_queue(pool: Pool, end: str) -> None:
    start_tasks(pool, "--deliveries-max", "3", ceiling=9)
    assert runs(pool, "once", end, attempts=5) == 5
    assert runs(pool, "four_times", end, attempts=1) == 1
    assert runs(pool, "once", end) == 1
    assert runs(pool, "four_times", end) == 4
    assert runs(pool, "unlimited", end) == 3


def test_a_header_lowers_the_limit_of_the_queue(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, deliveries_max=9)
    queue.put(id="job", headers={"ringway-attempts": "3"})
    for _ in range(3):
        take(queue).nack(0)
    assert queue.job("job").wait(PATIENCE).state == "dead"


def test_a_task_without_retries_runs_once_if_it_exceeds_the_deadline(pool: Pool) -> None:
    start_tasks(pool, "--deadline", "1s")
    pool.queue.put('{"task": "once", "args": ["hang"]}', id="job")
    job = pool.queue.job("job").wait(PATIENCE)
    assert (job.state, job.attempts) == ("dead", 1)
    assert pool.read("runs-job") in ("x", ""), "a busy host may end it before it has written"


HANDLED = """
@app.task
def alarm(failed: ringway.FailedJob):
    with open("alarms", "a") as file:
        print(failed.task, *failed.args, file=file)

app.task(name="handled", retries=0, on_failure=alarm)(work)
"""


@both_modes
def test_a_plain_put_gets_the_handler_of_its_task(pool: Pool, mode: Mode) -> None:
    start_tasks(pool, *mode, code=TASKS + HANDLED)
    runs(pool, "handled", "crash")
    pool.wait(lambda: pool.read("alarms") == "handled crash\n")
    pool.stop()
    start_tasks(pool, *mode, code=TASKS + HANDLED.replace(", on_failure=alarm", ""))
    runs(pool, "handled", "raise")
    pool.wait(lambda: (it := pool.queue.stat())["ready"] + it["leased"] == 0)
    assert pool.read("alarms") == "handled crash\n", "the new version has no handler"


def test_a_task_without_retries_runs_once_if_its_pool_is_killed(pool: Pool) -> None:
    start_tasks(pool)
    pool.queue.put('{"task": "once", "args": ["hang"]}', id="job")
    pool.wait(lambda: pool.read("runs-job"))
    kill(pool)
    job = pool.queue.job("job").wait(PATIENCE)
    assert (job.state, job.attempts) == ("dead", 1)


def test_jobs_that_a_killed_pool_has_only_fetched_use_no_attempt(pool: Pool) -> None:
    pool.queue.alter(deliveries_max=16, track="1h")
    later = [ringway.NewMessage(id=f"later-{number}") for number in range(200)]
    pool.queue.put_many([*[b""] * 1000, ringway.NewMessage("long", id="long"), *later])
    pool.start(HOLDS)
    pool.wait(lambda: begun(pool))
    kill(pool)
    jobs = [it for it in pool.queue.jobs(state="waiting", limit=2000) if "later" in it.id]
    assert jobs and [job.id for job in jobs if job.attempts or job.errors] == []


def test_a_suspect_job_occupies_only_one_worker(pool: Pool) -> None:
    pool.queue.alter(deliveries_max=16)
    pool.queue.put_many(["long", "long"])
    for round in (1, 2):
        pool.start(HOLDS, workers=2)
        pool.wait(lambda: len(begun(pool)) == 2 * round)  # noqa: B023
        kill(pool)
    pool.start(None, workers=3)
    pool.wait(lambda: len(begun(pool)) == 6)
    assert pool.ask("short") == b"fine"


@contextmanager
def ending(pool: Pool) -> Iterator[Pool]:
    """Kills a pool that is no fixture at the end of a test."""
    try:
        yield pool
    finally:
        if pool.process:
            pool.process.kill()
            pool.process.wait()
            print(pool.log())


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["planned", "crash"])
def test_a_restart_does_not_repeat_running_jobs(tmp_path: Path, end: signal.Signals) -> None:
    flags = "--data", str(tmp_path / "data")
    port, ids = free_port(), ["job-1", "job-2"]
    with ExitStack() as stack:
        with Server(tmp_path, *flags, port=port) as server:
            address = server.address
            client = stack.enter_context(ringway.connect(address))
            busy, idle = (
                stack.enter_context(ending(Pool(client, address, "jobs", tmp_path))) for _ in "ab"
            )
            queue = busy.queue
            queue.alter(deliveries_max=16, concurrency=3, track="1h")
            queue.put_many(ringway.NewMessage("long", id=id, key=id) for id in ids)
            busy.start(HOLDS, workers=2)
            busy.wait(lambda: len(begun(busy)) == 2)
            queue.put("long", id="behind", key=ids[0])
            idle.start(None, workers=2)
            assert idle.ask("short") == b"fine"
            server.stop(end)
        with serving(tmp_path, *flags, port=port):
            assert queue.job(ids[0]).state() == "running"
            time.sleep(6 if end == signal.SIGTERM else 0)  # leases of absent pools end after 5 s
            queue.put("short", id="short")
            assert queue.job("short").result(PATIENCE) == b"fine"
            assert sorted(begun(busy)) == ids
            (tmp_path / "finish").touch()
            for id in [*ids, "behind"]:
                job = queue.job(id).wait(PATIENCE)
                assert (job.state, job.attempts, job.errors, job.result) == ("done", 1, (), b"fine")
            assert sorted(begun(busy)) == ["behind", *ids]


SESSIONS = """
import os, time

def handle(job):
    with open("workers", "a") as file:
        print(job.session, os.getpid(), file=file)
    time.sleep(0.01)
"""


def test_a_limit_that_is_not_reached_keeps_sessions_with_their_workers(pool: Pool) -> None:
    pool.queue.alter(concurrency=100)
    pool.queue.put_many(
        ringway.NewMessage(headers={"ringway-session": str(number % 7)}) for number in range(140)
    )
    pool.start(SESSIONS, workers=4)
    pool.wait(lambda: pool.queue.stat()["messages"] == 0)
    moves, last = 0, dict[str, str]()
    for session, worker in map(str.split, pool.read("workers").splitlines()):
        moves += last.get(session, worker) != worker
        last[session] = worker
    assert moves <= 35, "a session moves only if its worker is busy for a second"


POSTPONES = """
import os, ringway

def work(job):
    with open("attempts", "a") as file:
        file.write(str(job.deliveries))
    if job.payload == b"long":
        raise ringway.Postpone("1h")
    if os.path.getsize("attempts") < 4:
        raise ringway.Postpone(0.01)
    return "fine"

async def awaited(job):
    return work(job)
"""


@pytest.mark.parametrize("function", ["work", "awaited"])
def test_a_function_postpones_its_only_attempt(pool: Pool, function: str) -> None:
    pool.start(f"{POSTPONES}\nhandle = {function}")
    assert pool.ask() == b"fine"
    assert pool.read("attempts") == "1111"
    pool.queue.put("long", id="job")
    pool.wait(lambda: pool.queue.job("job").state() == "scheduled")
    assert_postponed(pool.queue)
    assert "Traceback" not in pool.log()


def assert_postponed(queue: ringway.Queue) -> None:
    """The job has used no attempt, and waits for about an hour."""
    job = queue.job("job").details()
    assert (job.state, job.attempts, job.errors) == ("scheduled", 0, ())
    assert job.due and 3590 < job.due - job.put < 4000


@pytest.mark.parametrize("way", ["python", "http", "command"])
def test_a_consumer_postpones_the_only_attempt(
    client: ringway.Client, address: str, name: str, way: str
) -> None:
    queue = client.declare(name, deliveries_max=1, track="1h", lease=600)
    queue.put(id="job")
    if way == "python":
        take(queue).postpone("1h")
    elif way == "http":
        lease = http(address, "POST", f"/v1/queues/{name}/take")[1]["lease"]
        body = {"lease": lease, "outcome": "postponed", "delay_ms": 3_600_000}
        statuses = [http(address, "POST", f"/v1/queues/{name}/finish", body)[0] for _ in "ab"]
        assert statuses == [200, 409]
    else:
        command(address, "queue", "finish", name, str(take(queue).lease.id), "0", "--postpone=1h")
    assert_postponed(queue)
    assert queue.job("job").retry() == "waiting"
    message = take(queue)
    assert message.deliveries == 1
    message.reply("fine")
    assert queue.job("job").result(PATIENCE) == b"fine"


def test_a_postponed_retry_keeps_its_count(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, deliveries_max=2)
    queue.put_many([ringway.NewMessage(id="other"), ringway.NewMessage(id="job")])
    queue.nack(queue.take(2), 0)
    other, message = queue.take(2, wait=10)
    message.postpone(3600)
    job = queue.job("job").details()
    assert (job.state, job.attempts, queue.job("other").state()) == ("retrying", 1, "running")
    with pytest.raises(ringway.InvalidArgument):
        other.postpone(-1)


def test_a_postponement_needs_the_lease(client: ringway.Client, name: str) -> None:
    queue = client.declare(name)
    queue.put()
    [late] = queue.take(lease=0.05)
    late.leave()
    take(queue)
    with pytest.raises(ringway.LeaseLost):
        late.postpone(1)


def test_messages_of_a_spread_queue_can_be_postponed(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, spread=2, deliveries_max=1)
    for key in range(16):
        queue.put(key=str(key))
    for _ in range(16):
        take(queue).postpone(3600)
    assert queue.stat()["delayed"] == 16


def test_the_pool_of_a_spread_queue_counts_attempts(client: ringway.Client, pool: Pool) -> None:
    code = """
import os, ringway
def handle(job):
    with open(job.payload, "a") as file:
        file.write(str(job.deliveries))
    raise ringway.Postpone(0.01) if os.path.getsize(job.payload) < 2 else ValueError("no paper")
"""
    name, files = pool.queue.name, [f"runs-{number}" for number in range(16)]
    pool.queue.delete()
    queue = client.declare(name, spread=2, backoff=0.01)
    for file in files:
        queue.put(file, key=file)
    pool.start(code, "--deliveries-max", "2")
    pool.wait(lambda: queue.stat()["messages"] == 0)
    assert {pool.read(file) for file in files} == {"112"}


def test_a_unit_test_runs_a_postponed_task_again() -> None:
    app, attempts = ringway.Tasks("postponing"), list[int]()

    @app.task(retries=0)
    def waits() -> None:
        attempts.append(ringway.current_job().deliveries)
        if len(attempts) < 3:
            raise ringway.Postpone("1h")

    other: Any = app.task(name="other")(lambda: None)
    with closing(app), testing.Pool() as pool:
        job = waits.put()
        other.put().result()
        assert (job.state(), job.details().attempts) == ("scheduled", 0)
        pool.run()
        assert (job.state(), attempts, pool.puts[0].exceptions) == ("done", [1, 1, 1], [])


def test_a_last_attempt_outlasts_a_lost_connection(
    client: ringway.Client, address: str, name: str, tmp_path: Path
) -> None:
    with closing(Proxy(address)) as proxy:
        pool = Pool(client, proxy.address, name, tmp_path)
        pool.queue.alter(track="1h")
        pool.start(HOLDS)
        try:
            pool.queue.put("long", id="pay")
            pool.wait(lambda: pool.read("begun"))
            connections = proxy.connections
            proxy.break_connections()
            pool.wait(lambda: proxy.connections > connections)
            (tmp_path / "finish").touch()
            assert pool.queue.job("pay").result(PATIENCE) == b"fine"
            assert pool.read("begun").split() == ["pay"]
        finally:
            pool.stop()


def test_a_change_of_leader_costs_waiting_jobs_no_attempt(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = [host.address for host in start_cluster(stack, tmp_path)]
        members = json.loads(command(hosts[0], "cluster", "ls", "--json"))["members"]
        client = stack.enter_context(ringway.connect(",".join(hosts)))
        pools = [Pool(client, it, f"via-{at}", tmp_path / "abc"[at]) for at, it in enumerate(hosts)]
        for pool in pools:
            pool.queue.alter(track="1h")
            pool.queue.put_many([ringway.NewMessage("long", id=id) for id in "123"])
            pool.start(HOLDS)
            stack.callback(pool.stop)
        until(lambda: all(pool.read("begun") for pool in pools), PATIENCE)
        for member in members[::-1] * 2:
            command(",".join(hosts), "cluster", "lead", member["address"])
            time.sleep(0.3)
        for pool in pools:
            (pool.folder / "finish").touch()
            assert [pool.queue.job(id).result(PATIENCE) for id in "123"] == [b"fine"] * 3
            assert sorted(pool.read("begun").split()) == ["1", "2", "3"]


def test_a_pool_fails_if_it_ends_with_an_unstored_outcome(
    pool: Pool, client: ringway.Client
) -> None:
    answers = client.declare(f"{pool.queue.name}-answers")
    answers.pause("puts")
    pool.start(HOLDS, "--drain=10ms")
    pool.queue.put("short", headers={"ringway-reply-to": answers.name})
    pool.wait(lambda: "the outcome of job" in pool.log())
    pool.stop()
    assert pool.process and pool.process.returncode == 1
    assert "has not confirmed the outcome of 1 job" in pool.log()
