"""Workflows, with the code of docs/workflows.md."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
from pools import PATIENCE
from server import MANUAL, until
from test_page import examples
from test_workers import working

import ringway

PAGE = MANUAL / "docs" / "workflows.md"


def test_the_examples_of_the_page(
    address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tasks = examples(PAGE, "python tasks")
    with ringway.connect(address) as client, ExitStack() as pools:
        assert client.flow("order").define(examples(PAGE, "toml order")) == 1
        for queue, task in [("payments", "charge"), ("shipping", "ship"), ("mails", "mail")]:
            client.declare(queue)
            pool = working(address, queue, tmp_path, tasks, "--python", f"tasks:{task}")
            pools.enter_context(pool)
        code = examples(PAGE).replace("127.0.0.1:7311", address)
        exec(compile(code, str(PAGE), "exec"), {})
        state = client.flow("order").run("4712").state()
    assert capsys.readouterr().out == "b'sent'\n['done', 'done', 'done']\n"
    assert state.payload == b'{"sum": 7}'
    assert state.steps[1].result == b"parcel 3 for receipt 12"


def test_failures_signals_and_timeouts(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        flow = client.flow(name)
        with pytest.raises(ringway.NoSuchQueue):
            flow.start()
        with pytest.raises(ringway.InvalidOption, match="'b', which is no step"):
            flow.define("[a]\nqueue = 'q'\nafter = 'b'")
        flow.define(f"[a]\nqueue = '{name}'\n[ok]\nsignal = true\nafter = 'a'")
        run = flow.start(b"\xff", id="one")
        assert run.was_started and not flow.start(b"\xff", id="one").was_started
        assert run.state().payload == b"\xff"
        with pytest.raises(ringway.DeadlineExceeded):
            run.wait(timeout=0.05)
        next(client.open(name).consume(idle=5)).reject()
        state = run.wait(timeout=10)
        assert (state.state, state.stuck) == ("failed", "a: a worker rejected it")
        assert [stuck.id for stuck in flow.runs(stuck=True)] == ["one"]
        run.retry()
        for message in client.open(name).consume(idle=5):
            message.reply(b"done")
            break
        run.signal("ok", b"yes")
        assert run.wait(timeout=10).result == b"yes"
        with pytest.raises(ringway.NoSuchInstance):
            flow.run("two").state()
        with pytest.raises(ringway.Conflict):
            run.cancel()


def test_a_new_definition_while_ten_thousand_instances_run(address: str, name: str) -> None:
    instances = 10_000
    with ringway.connect(address) as client:
        flow = client.flow(name)
        ship, mail = (
            f"[{step}]\nqueue='{name}/{step}'\nafter='charge'" for step in ("ship", "mail")
        )
        flow.define(f"[charge]\nqueue='{name}'\n{ship}")
        for _ in range(instances // 1_000):
            client.open(f"{name}.flow").put_many([b""] * 1_000)
        charge = client.open(name)
        first = charge.take(wait=10, acknowledged=True)
        # A start that still waits would get the new definition.
        until(lambda: client.open(f"{name}.flow").stat()["messages"] == 0, PATIENCE)
        assert flow.define(f"[charge]\nqueue='{name}'\n{mail}") == 2
        assert flow.start(id="new").was_started

        def finish(jobs: list[ringway.Message]) -> int:
            names = [{"ringway-correlation": job.headers["ringway-correlation"]} for job in jobs]
            results = [ringway.NewMessage(b"done", headers=headers) for headers in names]
            client.open(f"{name}.flow").put_many(results)
            return len(jobs)

        def work(queue: ringway.Queue, left: int) -> None:
            while left > 0:
                jobs = queue.take(1_000, wait=PATIENCE, acknowledged=True)
                assert jobs, f"{left} steps do not arrive in {queue}"
                left -= finish(jobs)
            assert (left, queue.take()) == (0, [])

        work(charge, instances + 1 - finish(first))
        until(lambda: flow.run("new").state().steps[0].state == "done", PATIENCE)
        assert flow.run("new").state().steps[1].name == "mail"
        work(client.open(f"{name}/ship"), instances)
        work(client.open(f"{name}/mail"), 1)
        assert flow.run("new").wait(timeout=10).state == "done"


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_move_leaves_the_starts_that_would_be_dropped(
    address: str, name: str, is_paused: bool
) -> None:
    with ringway.connect(address) as client:
        (flow := client.flow(name)).define("[a]\nsignal = true")
        source, starts = client.declare(name), client.open(f"{name}.flow")
        flow.start(id="known")
        if is_paused:
            starts.pause("takes")
        starts.put("a", id="one")
        for payload, id in zip("bcd", ["one", "other", "known"], strict=True):
            source.put(payload, id=id)
        source.put("e", key="known")
        with pytest.raises(ringway.MoveIncomplete) as incomplete:
            source.move(starts)
        assert incomplete.value.moved[:2] == (2, 2)
        assert [it.payload for it in source.take(10)] == [b"b", b"d"]
        starts.resume()
        until(lambda: starts.stat()["messages"] == 0)
        assert [flow.run(id).state().payload for id in ["one", "other"]] == [b"a", b"c"]


def test_a_repeat_within_a_batch_of_starts_is_a_duplicate(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        (flow := client.flow(name)).define("[a]\nsignal = true")
        starts = client.open(f"{name}.flow")
        with pytest.raises(ringway.Conflict):
            starts.put_many(ringway.NewMessage(payload, id="one") for payload in "abc")
        placed = starts.put_many(ringway.NewMessage(payload, id="one") for payload in "aaa")
        assert (placed.duplicate, starts.stat()["duplicates"]) == (False, 2)
        until(lambda: starts.stat()["messages"] == 0)
        assert flow.run("one").state().payload == b"a"


def test_a_dead_letter_stays_if_a_workflow_would_drop_it(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        (flow := client.flow(name)).define("[a]\nsignal = true")
        source, starts = client.declare(name), client.open(f"{name}.flow")
        for payload, id in zip("abc", ["one", "one", "other"], strict=True):
            source.put(payload, id=id)
            source.take()[0].reject()
        letters = client.open(f"{name}.dead")
        assert letters.move(starts, allow_partial=True).refused == 1
        until(lambda: (letters.stat()["messages"], starts.stat()["messages"]) == (1, 0))
        assert [flow.run(id).state().payload for id in ["one", "other"]] == [b"a", b"c"]
