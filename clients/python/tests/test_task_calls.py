"""Calls, sessions and streams of tasks, and what else a task passes to its job."""

from __future__ import annotations

import asyncio
import importlib
import json
import sys
import time
from collections.abc import Iterator
from datetime import date
from typing import Any

import pytest
from opentelemetry import baggage, context
from pools import PATIENCE, Pool
from test_work import running

import ringway
from ringway import testing
from ringway.core.parts import Part
from ringway.core.streams import Receiver

CODE = """
import asyncio, os, time
from datetime import date
from opentelemetry import baggage
import ringway

app = ringway.Tasks({name!r}, {address!r}, options={{"backoff": 0.05}})

def note(line):
    with open({folder!r} + "/runs", "a") as runs:
        print(line, file=runs)

@app.task
def turn(fails=False):
    if fails:
        note("fails")
        raise ValueError("too long")
    return ringway.current_job().continues_session, date(2027, 1, 10)

@app.task
def days(count):
    yield from (date(2027, 1, day + 1) for day in range(count))

@app.task
async def words(text, pause=0):
    for word in text.split():
        await asyncio.sleep(pause)
        yield word

@app.task(retries=1)
def stumbles():
    yield "one"
    if ringway.current_job().deliveries == 1:
        raise OSError("lost")

@app.task
def huge():
    yield "x" * 70_000

@app.task
def hold(name):
    note(name)
    while not os.path.exists({folder!r} + "/go") and not ringway.current_job().cancelled:
        time.sleep(0.02)

@app.task(retries=1, backoff="1h", headers={{"team": "billing"}})
def patient(fails=False):
    if fails:
        raise OSError("later")
    headers = ringway.current_job().headers
    return [headers["team"].decode(), headers["shop"].decode(), baggage.get_baggage("user")]
"""


@pytest.fixture(params=["program", "threads", "testing"])
def shop(request: Any, address: str, name: str, tmp_path: Any) -> Iterator[Any]:
    """The module of the tasks, with each kind of pool."""
    (tmp_path / "called.py").write_text(
        CODE.format(name=name, address=address, folder=str(tmp_path))
    )
    sys.path.insert(0, str(tmp_path))
    module: Any = importlib.import_module("called")
    sys.path.pop(0), sys.modules.pop("called")
    with ringway.connect(address) as client:
        module.pool = pool = Pool(client, address, name, tmp_path, "called:app", has_retries=True)
        if request.param == "program":
            pool.start(None)
            yield module
            (tmp_path / "go").touch()
            pool.stop()
        elif request.param == "threads":
            with running(module.app.work):
                yield module
                (tmp_path / "go").touch()
        else:
            with testing.Pool():
                yield module
    module.app.close()


with_server = pytest.mark.parametrize("shop", ["program", "threads"], indirect=True)


def test_a_session_continues_until_one_of_its_calls_fails(shop: Any) -> None:
    turn = shop.turn.options(session="ann", deadline=PATIENCE)
    assert [turn.call(), asyncio.run(turn.acall())] == [[it, date(2027, 1, 10)] for it in (0, 1)]
    with pytest.raises(ringway.JobFailed, match="too long"):
        turn.call(fails=True)
    assert shop.pool.read("runs") == "fails\n"
    assert [turn.call()[0], turn.put().result(PATIENCE)[0], shop.turn.call()[0]] == [0, 1, 0]


def test_a_generator_streams_its_items_or_returns_their_list(shop: Any) -> None:
    async def words() -> list[str]:
        return [word async for word in shop.words.astream("a b c")]

    days = [date(2027, 1, 1), date(2027, 1, 2)]
    assert list(shop.days.stream(2)) == shop.days.call(2) == shop.days.put(2).result() == days
    assert list(shop.days.stream(0)) == []
    assert asyncio.run(words()) == shop.words.call("a b c") == ["a", "b", "c"]


def test_a_stream_is_whole_or_raises(shop: Any) -> None:
    items = shop.stumbles.stream()
    assert next(items) == "one"
    with pytest.raises(ringway.JobFailed, match="after 1 items, and began again"):
        next(items)
    with pytest.raises(ringway.JobFailed, match="parts of 64 KiB"):
        list(shop.huge.stream())
    with pytest.raises(ringway.InvalidArgument, match="no generator"):
        shop.turn.stream()


def test_a_missing_item_is_noticed() -> None:
    for part in Part(b"ringway-item 2 1", False), Part(b"2", True):
        receiver = Receiver()
        assert receiver.items(Part(b"ringway-item 0 7", False)) == [7]
        with pytest.raises(ringway.ConnectionLost, match="item 2"):
            receiver.items(part)


def test_a_job_has_the_headers_the_trace_and_the_back_off_of_its_task(shop: Any) -> None:
    token = context.attach(baggage.set_baggage("user", "ann"))
    job = shop.patient.options(headers={"shop": "7"}).put()
    context.detach(token)

    async def look_up() -> Any:
        return await shop.patient.ajob(job.id).result(PATIENCE)

    assert asyncio.run(look_up()) == ["billing", "7", "ann"]
    failing = shop.patient.put(fails=True)
    while failing.state() != "retrying":
        with pytest.raises(ringway.DeadlineExceeded):
            failing.wait(0.1)
    assert failing.details().due > time.time() + 3000
    with pytest.raises(ringway.InvalidArgument, match="belongs to Ringway"):
        shop.patient.options(headers={"ringway-task": "other"})


@with_server
def test_the_queue_gets_the_options_of_its_tasks(shop: Any) -> None:
    assert shop.app.queue.describe().options.backoff == 0.05


@with_server
def test_a_call_does_not_begin_after_its_caller_has_left(shop: Any, address: str) -> None:
    queue = shop.pool.queue
    first = queue.call(shop.hold.payload("first"), session="ann", timeout=PATIENCE)
    shop.pool.wait(lambda: shop.pool.read("runs"))

    def has_waiting(count: int) -> bool:
        return bool(queue.stat()["messages"] == 1 + count)

    async def leave() -> None:
        waiting = asyncio.ensure_future(shop.hold.options(session="ann").acall("left"))
        await asyncio.to_thread(shop.pool.wait, lambda: has_waiting(1))
        waiting.cancel()

    asyncio.run(leave())
    shop.pool.wait(lambda: has_waiting(0))
    cancelled = queue.call(shop.hold.payload("cancelled"), session="ann", id="question-7")
    shop.pool.wait(lambda: has_waiting(1))
    assert queue.job(cancelled.id).state() == "waiting"
    cancelled.cancel()
    with pytest.raises(ringway.JobCancelled):
        cancelled.result()
    with ringway.connect(address) as closed:
        closed.open(queue.name).call(shop.hold.payload("closed"), session="ann")
        shop.pool.wait(lambda: has_waiting(1))
    assert has_waiting(0)
    first.cancel()
    assert shop.turn.options(session="ann", deadline=PATIENCE).call()
    assert shop.pool.read("runs") == "first\n"


@with_server
def test_progress_extends_only_the_default_timeout(shop: Any, address: str) -> None:
    shop.turn.call()
    payload, headers = shop.words.payload("word " * 25, 0.2), {"ringway-typed": "stream"}
    with ringway.connect(address, timeout=4) as client:
        queue = client.open(shop.app.name)
        assert queue.call(payload, headers=headers).result() == b"25"
        whole = queue.call(payload)
        assert len(json.loads(whole.result())) == 25
        with pytest.raises(ringway.DeadlineExceeded):
            queue.call(payload, headers=headers, timeout=2).result()
