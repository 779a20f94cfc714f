"""Tasks in real pools and in ``ringway.testing``, and their types."""

from __future__ import annotations

import asyncio
import copy
import faulthandler
import os
import pickle
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pools import PACKAGE, PATIENCE, Pool, pool_fixture  # noqa: F401
from server import MANUAL, PROGRAM, serving
from test_page import examples
from test_shop import save_files

import ringway
from ringway import testing
from ringway.tasks.app import running

CODE = """
import asyncio, os, time, ringway

@app.task
def echo(*args, **kwargs):
    return [args, kwargs]

@app.task(name="about.me")
async def about():
    await asyncio.sleep(0)
    job = await asyncio.to_thread(ringway.current_job)
    job.progress("half")
    return [job.id, job.tenant, job.cancelled]

@app.task(retries=2)
def fails(times):
    if ringway.current_job().deliveries <= times:
        raise ValueError("no paper")

@app.task
def odd(size):
    return "x" * size or {1, 2}

@app.task
def parent():
    echo.options(id="child").put(1)

@app.task
def sleeps():
    job = ringway.current_job()
    try:
        job.progress("asleep")
        while True:
            time.sleep(0.1)
    except ringway.Cancelled:
        job.progress(f"cancelled: {job.cancelled}")
        raise

@app.task
async def awaits():
    job = ringway.current_job()
    try:
        job.progress("asleep")
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        await asyncio.sleep(0.01)
        job.progress(f"cancelled: {job.cancelled}")
        raise

@app.task
def forks():
    parent()
    if (pid := os.fork()) == 0:
        echo.options(id="forked").put(2)
        raise SystemExit
    return [os.waitpid(pid, 0)[1], echo.put(3).id]
"""


def load(queue: str, address: str) -> Any:
    names = {"app": ringway.Tasks(queue, address)}
    exec(CODE, names)
    return SimpleNamespace(**names)


@pytest.fixture(params=["real", "testing"])
def tasks(request: pytest.FixtureRequest, pool: Pool, address: str) -> Iterator[Any]:
    """The same tasks in both kinds of pools. The real one has to tell them its address."""
    name, is_real = pool.queue.name, request.param == "real"
    if is_real:
        pool.queue.alter(deliveries_max=16, backoff=0.01)
        pool.start(
            f"import ringway\napp = handle = ringway.Tasks({name!r}){CODE}", "--cancel-grace=1m"
        )
    tasks = load(name, address)
    with closing(tasks.app), nullcontext() if is_real else testing.Pool():
        yield tasks
    assert is_real or pool.queue.stat()["puts"] == 0


only_real = pytest.mark.parametrize("tasks", ["real"], indirect=True)


def test_arguments_and_results(tasks: Any) -> None:
    job = tasks.echo.put((1, None), "ü\udc80", id=1.5, self={"a": True})
    assert job.result(PATIENCE) == [[[1, None], "ü\udc80"], {"id": 1.5, "self": {"a": True}}]
    job = tasks.about.options(id=0, tenant="t").put()
    assert (job.result(PATIENCE), job.details().progress) == (["0", "t", False], "half")
    assert tasks.parent.put().result(PATIENCE) is None
    assert tasks.app.job("child").result(PATIENCE) == [[1], {}]
    for wrong in [b"", {1}, float("nan"), [{(1,): 2}]]:
        with pytest.raises(ringway.InvalidArgument, match="argument 'it' of echo is no JSON"):
            tasks.echo.put(1, it=wrong)
    with pytest.raises(ringway.InvalidArgument, match="missing a required argument: 'times'"):
        tasks.fails.put()
    with pytest.raises(ringway.TooLarge):
        tasks.odd.put(70_000).result(PATIENCE)


def test_retries_and_replays(tasks: Any, pool: Pool) -> None:
    assert tasks.fails.put(2).result(PATIENCE) is None
    for job, error, attempts in [
        (tasks.fails.put(3), "^ValueError: no paper", 3),
        (tasks.odd.put(0), "^the result of odd is no JSON", 1),
    ]:
        with pytest.raises(ringway.JobFailed, match=error):
            job.result(PATIENCE)
        job.retry()
        details = job.wait(PATIENCE)
        assert (details.attempts, len(details.errors)) == (attempts, 2 * attempts)
    assert "ringway/tasks.py" not in pool.read("pool.log")


def test_ids(tasks: Any) -> None:
    later = tasks.echo.options(id="one", delay="1h")
    first, second = later.put(1), later.put(1)
    assert (first.duplicate, second.duplicate, second.state()) == (False, True, "scheduled")
    with pytest.raises(ringway.Conflict):
        first.delete()
    first.retry()
    assert second.result(PATIENCE) == [[1], {}]
    assert later.put(3).cancel() == "cancelled"
    with pytest.raises(ringway.JobCancelled):
        first.result()
    with pytest.raises(ringway.Conflict):
        first.retry()
    first.delete()
    with pytest.raises(ringway.NoSuchJob):
        first.state()


@only_real
def test_payloads_of_other_producers(tasks: Any, pool: Pool) -> None:
    assert pool.ask('{"task": "echo", "args": [1]}') == b"[[1], {}]"
    unknown, unfit = pool.refusals('{"task": "ech"}', '{"task": "fails"}')
    assert "no task 'ech'; its tasks: about.me, awaits," in unknown
    assert "wrong arguments for the task fails" in unfit
    for wrong in [b"\xff", b"[]", b"{}", b'{"task":"echo","args":{}}', b'{"task":"echo","a":1}']:
        assert "no call of a task" in pool.error(wrong)
    tasks.app.queue.set_schedule("each", tasks.echo.payload(5), cron="* * * * * *")
    pool.wait(lambda: pool.queue.schedules()[0].last_id)
    assert tasks.app.job(pool.queue.remove_schedule("each").last_id).result(PATIENCE) == [[5], {}]


@only_real
def test_both_sides_of_a_fork_put_tasks(tasks: Any) -> None:
    status, last = tasks.forks.put().result(PATIENCE)
    results = [tasks.app.job(id).result(PATIENCE)[0] for id in ("child", "forked", last)]
    assert (status, results) == (0, [[1], [2], [3]])


@only_real
def test_a_running_task_notices_its_cancellation(tasks: Any, pool: Pool) -> None:
    for task in (tasks.sleeps, tasks.awaits):
        job = task.put()
        pool.wait(lambda: job.details().progress)  # noqa: B023
        assert job.cancel() == "cancelling"
        details = job.wait(PATIENCE)
        assert (details.state, details.progress) == ("cancelled", "cancelled: True")
    assert "Traceback" not in pool.log()


def test_tracking_and_permissions(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    users = str(tmp_path / "users.toml")
    make = [PROGRAM, "token", "--users", users, "create"]
    shop, boss = (
        subprocess.check_output([*make, name, flag, "*"], text=True).strip()
        for name, flag in [("shop", "--put"), ("boss", "--administer")]
    )
    with serving(tmp_path, "--users", users) as address:

        def tracked(**arguments: Any) -> float | None:
            with closing(ringway.Tasks("jobs", address, **arguments)) as app:
                return app.queue.controls().track

        with pytest.raises(ringway.Forbidden, match=r"jobs does not exist.*queue declare jobs"):
            tracked(token=shop)
        monkeypatch.setenv("RINGWAY_TOKEN", boss)
        with pytest.raises(ringway.Unauthorized, match="RINGWAY_TOKEN is not read"):
            tracked()
        assert tracked(token=boss, track=None) is None
        with closing(ringway.Tasks("jobs", address, token=shop)) as app:
            assert app.task(retries=16)(lambda: 0).put().cancel() == "cancelled"
        assert "--track 1d" in caplog.text and "retries" not in caplog.text
        assert tracked(token=boss, track="1m") == tracked(token=boss) == 60
        with ringway.connect(address, token=shop) as client:
            client.declare("jobs", track=60, rate=0)
            with pytest.raises(ringway.Forbidden):
                client.declare("jobs", track=61)


def test_a_unit_test_sees_puts_and_exceptions(address: str, name: str) -> None:
    tasks = load(name, address)

    async def within_a_loop() -> None:
        assert tasks.about.options(id="a", delay="1m").put().result() == ["a", None, False]

    with testing.Pool() as pool:
        asyncio.run(within_a_loop())
        assert pool.puts == [testing.Put(name, "about.me", [], {}, "a", None, 60)]
        tasks.fails.put(9)
        with pytest.raises(ValueError, match="no paper"):
            pool.run()
    job = testing.job(b"\xff", key="7", session="s", headers={"a": b"\xfe"})
    assert (job.payload, job.key, job.session, job.headers["a"]) == (b"\xff", b"7", "s", b"\xfe")
    with pytest.raises(RuntimeError, match="no job runs"):
        tasks.fails(0)
    with pytest.raises(ringway.InvalidArgument, match="has a task echo already"):
        tasks.app.task(name="echo")(lambda: 0)


def test_the_examples_of_the_manual() -> None:
    code = examples(MANUAL / "docs/python-workers.md", "python app")
    assert "testing.Pool" in code
    exec(code, {})


TYPED = """from tasks import book, invoice, report
cents: int = invoice.put(order=7).result()["cents"] + invoice(7)["cents"]
text: str = book.options(id=7, delay="1h").put(7).result() + report.job("id").result()
async def direct() -> str: return await book(7)
invoice.put(order="7")  # arg-type
invoice.put()  # call-arg
book.options(tenant="a").put(7, 8)  # call-arg
book.options(tenat="a")  # call-arg
report.payload(days=None)  # arg-type
cents = book.put(7).result()  # assignment
"""


def test_mypy_accepts_the_shop_and_rejects_wrong_calls(tmp_path: Path) -> None:
    faulthandler.cancel_dump_traceback_later()  # a busy host needs more than the usual limit
    save_files(tmp_path)
    (tmp_path / "typed.py").write_text(TYPED)
    command = [sys.executable, "-m", "mypy", "--strict", "."]
    variables = os.environ | {"PYTHONPATH": PACKAGE}
    done = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=240
    )
    found = [(it.split()[0], it.split()[-1]) for it in done.stdout.split("\n") if " error: " in it]
    lines = enumerate(TYPED.splitlines(), 1)
    wanted = [(f"typed.py:{at}:", f"[{it.split()[-1]}]") for at, it in lines if "#" in it]
    assert found == wanted, done.stdout + done.stderr


def test_a_task_that_exits_fails_its_job_in_a_unit_test() -> None:
    leave: Any = ringway.Tasks("exits").task(name="leave", retries=0)(lambda: sys.exit(3))
    with testing.Pool(), pytest.raises(ringway.JobFailed, match="SystemExit"):
        leave.put().result()


def test_the_handle_of_a_task_can_be_pickled_without_its_token(address: str, name: str) -> None:
    with closing(ringway.Tasks(name, f"ringway://secret@{address}")) as app:
        job = app.task(name="mail")(lambda: 7).options(tenant="ann").put()
        pickled = pickle.dumps(job)
        assert b"secret" not in pickled and vars(pickle.loads(pickled)) == vars(job)
        program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).state())"
        printed = subprocess.check_output([sys.executable, "-c", program], input=pickled)
        assert printed == b"waiting\n"
        plain = app.queue.job(job.id)
        assert copy.copy(plain).state() == "waiting"
        with pytest.raises(TypeError, match="keep its id"):
            pickle.dumps(plain)
        with testing.Pool():
            assert pickle.loads(pickle.dumps(app.tasks["mail"].put())).result() == 7


def test_pickling_a_connection_names_the_remedy(address: str, name: str) -> None:
    with closing(ringway.Tasks(name, address)) as app, ringway.connect(address) as client:
        app.queue.put("x")
        queue = client.open(name)
        for connected in (app, client, queue, queue.group("audit"), *queue.take(wait=PATIENCE)):
            with pytest.raises(TypeError, match=r"call ringway\.connect\(\)"):
                pickle.dumps(connected)


def test_a_task_cannot_put_its_own_id(address: str, name: str) -> None:
    with closing(ringway.Tasks(name, address)) as app:
        task = app.task(name="again")(lambda: None)
        headers = {"ringway-id": "one", "ringway-task": "again"}
        with running(ringway.Job({"payload": "", "headers": headers}, lambda *_: None)):
            with pytest.raises(ringway.Conflict, match="the running job has this id"):
                task.options(id="one", delay="1h").put()
            assert not task.options(id="two").put().duplicate
