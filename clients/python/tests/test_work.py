"""``work()``: the pool within the program's process, for threads and for asyncio."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest
from pools import PACKAGE, PATIENCE
from server import MANUAL, PROGRAM, Proxy, free_port, serving, until
from test_page import examples

import ringway

Handler = Callable[[ringway.Job], Any]
Work = Callable[..., Any]


@contextmanager
def running(work: Callable[..., object], *arguments: Any, **named: Any) -> Iterator[Future[Any]]:
    """Calls a ``work`` in a thread, and drains it at the end."""
    stop = named.setdefault("stop", threading.Event())
    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(work, *arguments, **named)
        try:
            yield ended
        finally:
            stop.set()
        ended.result(PATIENCE)


def with_threads(address: str, name: str, handle: Handler, *more: Any, **named: Any) -> None:
    with ringway.connect(address) as client:
        client.declare(name).work(handle, *more, **named)


def with_asyncio(address: str, name: str, handle: Handler, *more: Any, **named: Any) -> None:
    async def main() -> None:
        async with ringway.aio.connect(address) as client:
            await (await client.declare(name)).work(handle, *more, **named)

    asyncio.run(main())


both_clients = pytest.mark.parametrize("work", [with_threads, with_asyncio])


@pytest.fixture
def queue(address: str, name: str) -> Iterator[ringway.Queue]:
    with ringway.connect(address) as client:
        yield client.declare(name, track="1h", backoff=0.01)


class Gate:
    """A plain handler that holds each job until the gate opens."""

    def __init__(self) -> None:
        self.begun: list[bytes] = []
        self.jobs: list[ringway.Job] = []
        self._is_open = threading.Event()

    def __call__(self, job: ringway.Job) -> bytes:
        self.begun.append(job.payload)
        self.jobs.append(job)
        assert self._is_open.wait(PATIENCE)
        return job.payload

    def open(self) -> None:
        self._is_open.set()


def plain(job: ringway.Job) -> Any:
    match job.payload, job.deliveries:
        case b"reject", _:
            raise ringway.Reject("never")
        case b"raise", _:
            raise KeyError("always")
        case b"retry", 1:
            raise ringway.Retry("once", delay=0.01)
        case b"postpone", _:
            raise ringway.Postpone("1h")
        case b"exit", _:
            sys.exit("why")
        case b"number", _:
            return 7
        case b"huge", _:
            return bytes(2_000_000)
        case b"nothing", _:
            return None
    job.progress("half")
    return f"{len(job.payload)} {job.deliveries} {job.key!r} {job.headers.get('h')!r}"


async def awaited(job: ringway.Job) -> Any:
    await asyncio.sleep(0)
    return plain(job)


@both_clients
@pytest.mark.parametrize("handle", [plain, awaited, lambda job: awaited(job)])
def test_outcomes(work: Work, handle: Handler, address: str, queue: ringway.Queue) -> None:
    ends = {
        "reject": ("dead", 1, "never"),
        "raise": ("dead", 2, "KeyError: 'always'"),
        "retry": ("done", 2, "once"),
        "exit": ("dead", 2, "SystemExit: why"),
        "number": ("dead", 1, "the function returned a int"),
        "huge": ("done", 1, ""),
        "nothing": ("done", 1, ""),
    }
    for word in (*ends, "postpone"):
        queue.put(word, id=word)
    queue.put("raise", id="own limit", headers={"ringway-attempts": "3"})
    queue.put(bytes(200_000), id="large", key="k", headers={"h": b"\xff"})
    with running(work, address, queue.name, handle, 4, attempts=2):
        for word, (state, attempts, error) in ends.items():
            job = queue.job(word).wait(PATIENCE)
            assert (job.state, job.attempts) == (state, attempts), word
            assert (job.errors[-1].error if job.errors else "").startswith(error)
        assert queue.job("own limit").wait(PATIENCE).attempts == 3
        assert queue.job("large").result(PATIENCE) == b"200000 1 b'k' b'\\xff'"
        until(lambda: queue.job("postpone").state() == "scheduled")
        parts = [part.payload for part in queue.call("x", timeout=PATIENCE)]
        assert parts == [b"half", b"1 1 None None"]
        assert queue.request("nothing", timeout=PATIENCE) == b""
        with pytest.raises(ringway.JobFailed, match="a call can get 1 MB"):
            queue.request("huge", timeout=PATIENCE)


@both_clients
def test_the_concurrency_is_exact_and_is_reported(
    work: Work, address: str, queue: ringway.Queue
) -> None:
    def busy_rows() -> int:
        command = [PROGRAM, "work", "ls", "--address", address]
        rows = subprocess.check_output(command, text=True).splitlines()
        return sum(queue.name in row.split() and "busy" in row for row in rows)

    queue.put_many([str(number) for number in range(200)])
    with running(work, address, queue.name, gate := Gate(), 40):
        until(lambda: busy_rows() == 40, pause=0.2)
        assert (len(gate.begun), queue.stat()["ready"]) == (40, 160)
        gate.open()
        until(lambda: queue.stat()["messages"] == 0)
    assert len(set(gate.begun)) == len(gate.begun) == 200


@both_clients
def test_cancelling(work: Work, address: str, queue: ringway.Queue) -> None:
    begun, told = set(), set()

    async def sleep(job: ringway.Job) -> None:
        begun.add(job.id)
        try:
            await asyncio.Event().wait()
        finally:
            told.add(job.id)

    def handle(job: ringway.Job) -> Any:
        if job.id == "async":
            return sleep(job)
        begun.add(job.id)
        until(lambda: job.cancelled)
        told.add(job.id)
        raise ringway.Cancelled

    with running(work, address, queue.name, handle, 2):
        for id in ("async", "thread"):
            queue.put(id=id)
        until(lambda: len(begun) == 2)
        for id in ("async", "thread"):
            queue.job(id).cancel()
            assert queue.job(id).wait(PATIENCE).state == "cancelled"
    assert told == begun


@both_clients
def test_a_thread_over_its_time_limit_frees_its_key_and_keeps_its_place(
    work: Work, address: str, queue: ringway.Queue
) -> None:
    limited = {"ringway-timeout": "50", "ringway-attempts": "1"}
    queue.put("slow", id="slow", key="k", headers=limited)
    queue.put("next", id="next", key="k")
    queue.put("last", id="last")
    with running(work, address, queue.name, gate := Gate(), 1, timeout="1h"):
        with pytest.raises(ringway.JobFailed, match=r"TimeoutError: .* limit of 0\.05 s"):
            queue.job("slow").result(PATIENCE)
        until(lambda: gate.jobs and gate.jobs[0].cancelled)
        [message] = queue.take(wait=PATIENCE)
        assert (message.payload, gate.begun) == (b"next", [b"slow"])
        message.ack()
        gate.open()
        assert queue.job("last").result(PATIENCE) == b"last"
    assert queue.job("slow").state() == "dead"


def test_the_time_limit_of_the_pool_cancels_async_jobs(address: str, queue: ringway.Queue) -> None:
    told = []

    async def handle(job: ringway.Job) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            told.append(job.timed_out)

    with pytest.raises(ringway.InvalidOption, match="ringway-timeout"):
        queue.put(id="a", headers={"ringway-timeout": "soon"})
    queue.put(id="a")
    with running(with_asyncio, address, queue.name, handle, attempts=2, timeout=0.02):
        job = queue.job("a").wait(PATIENCE)
    assert (job.state, job.attempts, told) == ("dead", 2, [True, True])


@both_clients
def test_a_drain_finishes_running_jobs_and_begins_none(
    work: Work, address: str, queue: ringway.Queue
) -> None:
    queue.put_many(["1", "2", "3"])
    stop = threading.Event()
    with running(work, address, queue.name, gate := Gate(), 2, stop=stop, drain="1h"):
        until(lambda: len(gate.begun) == 2)
        stop.set()
        gate.open()
    assert [(it.payload, it.deliveries) for it in queue.take(10)] == [(b"3", 1)]
    assert queue.stat()["messages"] == 1


@both_clients
def test_a_thread_that_ignores_the_end_of_the_drain_fails_its_job(
    work: Work, address: str, queue: ringway.Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringway.pool.settings.CANCEL_GRACE_SECONDS", 0.05)
    queue.put(id="a")
    with running(work, address, queue.name, gate := Gate(), drain=0.05):
        until(lambda: gate.begun)
    assert queue.job("a").details().errors[0].error == "it has not ended within the drain time"
    gate.open()


def test_a_cancelled_call_drains_and_then_cancels_its_jobs(
    address: str, queue: ringway.Queue
) -> None:
    async def main() -> None:
        begun = asyncio.Event()

        async def handle(job: ringway.Job) -> None:
            begun.set()
            await asyncio.Event().wait()

        async with ringway.aio.connect(address) as client:
            source = await client.open(queue.name)
            work = asyncio.create_task(source.work(handle, drain=0.05, stop=asyncio.Event()))
            await begun.wait()
            work.cancel()
            with pytest.raises(asyncio.CancelledError):
                await work

    queue.put(id="a")
    asyncio.run(main())
    assert queue.job("a").details().errors[0].error == "it has not ended within the drain time"


def test_a_second_cancellation_ends_the_drain_and_the_job_says_so(
    address: str, queue: ringway.Queue, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        begun = asyncio.Event()

        async def handle(job: ringway.Job) -> None:
            begun.set()
            await asyncio.Event().wait()

        async with ringway.aio.connect(address) as client:
            source = await client.open(queue.name)
            work = asyncio.create_task(source.work(handle, drain=600, stop=asyncio.Event()))
            await begun.wait()
            for _ in range(2):
                work.cancel()
                await asyncio.wait([work], timeout=0.01)
            await asyncio.wait([work])

    queue.put(id="a")
    asyncio.run(main())
    assert "had to stop at once" in caplog.text and "drain time" not in caplog.text


SCRIPT = """
import asyncio, signal, sys, ringway
app = ringway.Tasks(sys.argv[2], sys.argv[1])
@app.task
async def wait():
    try:
        print("begun", flush=True)
        await asyncio.Event().wait()
    finally:
        print("told")
if sys.argv[3] == "app":
    app.work(2, drain=0.05)
else:
    app.queue.work(app, 2, drain=0.05)
print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)
"""


@pytest.mark.parametrize(("way", "number"), [("app", signal.SIGINT), ("queue", signal.SIGTERM)])
def test_a_signal_drains(way: str, number: int, address: str, queue: ringway.Queue) -> None:
    queue.put('{"task": "wait"}')
    command = [sys.executable, "-c", SCRIPT, address, queue.name, way]
    environment = {"PYTHONPATH": PACKAGE}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as worker:
        assert worker.stdout and worker.stdout.readline() == "begun\n"
        worker.send_signal(number)
        assert (worker.communicate(timeout=PATIENCE)[0], worker.wait()) == ("told\nTrue\n", 0)


def test_the_example_of_the_manual(address: str) -> None:
    code = examples(MANUAL / "docs" / "python.md", "python work").replace("127.0.0.1:7311", address)
    worker = subprocess.Popen([sys.executable, "-c", code], env={"PYTHONPATH": PACKAGE})
    try:
        with ringway.connect(address) as client:
            assert client.declare("shouts").request("hello", timeout=PATIENCE) == b"HELLO"
    finally:
        worker.terminate()
    assert worker.wait(PATIENCE) == 0


@both_clients
def test_a_job_and_its_key_do_not_overlap_after_a_lost_connection(
    work: Work, one_port: str, proxy: Proxy, name: str
) -> None:
    with ringway.connect(one_port) as client:
        queue = client.declare(name, track="1h")
        queue.put("first", id="first", key="k")
        queue.put("second", id="second", key="k")
        with running(work, proxy.address, name, gate := Gate(), 3):
            until(lambda: gate.begun)
            proxy.admits.clear()
            proxy.break_connections()
            # Another consumer settles the first job, so the server frees the key.
            [first] = queue.take(wait=PATIENCE)
            first.ack()
            takes = queue.stat()["takes"]
            proxy.admits.set()
            until(lambda: queue.stat()["takes"] > takes + 1)  # it was returned as not begun
            assert gate.begun == [b"first"]
            gate.open()
            assert queue.job("second").wait(PATIENCE).state == "done"
        assert gate.begun == [b"first", b"second"]


@both_clients
def test_jobs_run_once_through_a_restart(work: Work, tmp_path: Path) -> None:
    port, flags = free_port(), ("--data", str(tmp_path / "data"))
    early, late = Gate(), Gate()

    def handle(job: ringway.Job) -> bytes:
        return (early if job.id == "early" else late)(job)

    with ExitStack() as servers:
        address = servers.enter_context(serving(tmp_path, *flags, port=port))
        with ringway.connect(address) as client, running(work, address, "jobs", handle, 2):
            queue = client.declare("jobs", track="1h")
            for id in ("early", "late"):
                queue.put(id, id=id)
            until(lambda: early.begun and late.begun)
            servers.close()
            early.open()
            servers.enter_context(serving(tmp_path, *flags, port=port))
            assert queue.job("early").result(PATIENCE) == b"early"
            late.open()
            assert queue.job("late").result(PATIENCE) == b"late"
    assert (early.begun, late.begun) == ([b"early"], [b"late"])


def test_an_outcome_is_kept_for_the_next_delivery(one_port: str, proxy: Proxy, name: str) -> None:
    with ringway.connect(one_port) as client:
        queue = client.declare(name, track="1h")
        queue.put("a", id="a")
        with running(with_threads, proxy.address, name, gate := Gate()):
            until(lambda: gate.begun)
            proxy.admits.clear()
            proxy.break_connections()
            until(lambda: queue.stat()["leased"] == 0)
            queue.pause("takes")
            gate.open()
            proxy.admits.set()
            queue.put("b", id="b")
            until(lambda: queue.stat()["subscriptions"] == 1)
            queue.resume()
            assert [queue.job(id).result(PATIENCE) for id in "ab"] == [b"a", b"b"]
        assert gate.begun == [b"a", b"b"]


def test_a_refused_result_waits_and_leaves_its_place(address: str, queue: ringway.Queue) -> None:
    with ringway.connect(address) as client, running(with_threads, address, queue.name, plain):
        answers = client.declare(f"{queue.name}-answers")
        answers.pause("puts")
        queue.put("a", id="a", headers={"ringway-reply-to": answers.name})
        queue.put("b", id="b")
        assert queue.job("b").wait(PATIENCE).state == "done"
        answers.resume()
        assert answers.take(wait=PATIENCE)[0].payload == b"1 1 None None"


def test_a_group_is_found_again_after_its_queue_was_deleted(address: str, name: str) -> None:
    seen: list[bytes] = []
    with ringway.connect(address) as client, ringway.connect(address) as other:
        group = client.declare(name).group("audit")
        with running(group.work, lambda job: seen.append(job.payload)):
            for payload in (b"before", b"after"):
                queue = other.declare(name)
                queue.group("audit")
                queue.put(payload)
                until(lambda: payload in seen)  # noqa: B023
                queue.delete()


def test_wrong_arguments_and_a_closed_client(address: str, name: str) -> None:
    client = ringway.connect(address)
    queue = client.declare(name)
    wrong: list[dict[str, Any]] = [{"concurrency": 0}, {"attempts": 0}, {"stop": True}]
    for arguments in (*wrong, {"timeout": "soon"}, {"handle": "tasks:handle"}):
        with pytest.raises(ringway.InvalidArgument):
            queue.work(**{"handle": plain, **arguments})
    with pytest.raises(ringway.ClientClosed), running(queue.work, plain) as ended:
        queue.request("x", timeout=PATIENCE)
        client.close()
        ended.result(PATIENCE)


def test_a_wrong_token_ends_the_call(tmp_path: Path) -> None:
    with serving(tmp_path, "--token", "secret") as address, pytest.raises(ringway.Unauthorized):
        ringway.Tasks("shop", address, token="wrong").work()


def test_tasks_run_in_threads_and_in_the_loop(address: str, name: str) -> None:
    app, user = ringway.Tasks(name, address), ContextVar[str]("user")
    threads, calls = {}, Counter[str]()

    @app.around
    async def log_in(job: ringway.Job) -> AsyncIterator[None]:
        user.set(f"user of {job.id}")
        yield

    @app.task
    def blocks() -> str:
        threads["blocks"] = threading.current_thread().name
        return user.get()

    @app.task
    async def waits() -> str:
        threads["waits"] = threading.current_thread().name
        child = await blocks.options(id="child").aput()
        return f"{user.get()}, {await child.result(PATIENCE)}"

    @app.task(retries=1, timeout=0.02)
    async def hangs() -> None:
        calls["hangs"] += 1
        await asyncio.Event().wait()

    app.queue.alter(backoff=0.01)
    with running(app.work, 4):
        assert waits.options(id="a").put().result(PATIENCE) == "user of a, user of child"
        assert threads["blocks"] == "ringway-job" != threads["waits"]
        # As the job of a schedule, this carries no limits.
        app.queue.put(hangs.payload(), id="bare")
        assert (app.job("bare").wait(PATIENCE).state, calls["hangs"]) == ("dead", 2)
        payloads = json.dumps({"task": "gone"}), json.dumps({"task": "blocks", "args": [1]})
        once = {"ringway-attempts": "1"}
        refused = [app.queue.call(it, headers=once, timeout=PATIENCE) for it in payloads]
        for call, error in zip(refused, ["no task", "wrong"], strict=True):
            with pytest.raises(ringway.JobFailed, match=error):
                call.result()
    app.close()


def test_a_pool_says_why_it_is_stuck(
    address: str,
    queue: ringway.Queue,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def hangs(job: ringway.Job) -> None:
        until(lambda: job.payload.decode() in caplog.text, PATIENCE)

    async def blocks(job: ringway.Job) -> None:
        hangs(job)

    monkeypatch.setattr("ringway.pool.watchdog.LOOK_SECONDS", 0.6)
    for handle, warning in (hangs, "ignores its time limit"), (blocks, "has a blocked event loop"):
        with running(with_asyncio, address, queue.name, handle, attempts=1, timeout=2):
            queue.put(warning)
            until(lambda: warning in caplog.text, PATIENCE)  # noqa: B023
