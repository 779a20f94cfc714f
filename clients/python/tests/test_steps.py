"""The steps of workflows as jobs: their ends, dead letters, tenants, priorities and tasks."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from operating import client_fixture, command, http, take  # noqa: F401
from pools import PATIENCE, Pool, pool_fixture  # noqa: F401
from server import serving, until

import ringway


class Order:
    """A workflow whose step ``ship`` follows the step ``charge``, and the queues of both."""

    def __init__(self, client: ringway.Client, name: str, charge: str = "") -> None:
        self.payments = client.declare(f"{name}-payments", track="1h")
        self.shipping = client.declare(f"{name}-shipping")
        self.flow = client.flow(name)
        self.flow.define(
            f"[charge]\nqueue = '{name}-payments'\n{charge}\n"
            f"[ship]\nqueue = '{name}-shipping'\nafter = 'charge'"
        )

    def declined(self) -> ringway.Run:
        """An instance whose first step has failed, and has a dead letter."""
        run = self.flow.start()
        take(self.payments).fail("the card is declined", retry=False)
        assert run.wait(PATIENCE).state == "failed"
        until(lambda: self.payments.jobs(state="dead"), PATIENCE)
        return run

    def complete_another(self) -> None:
        """Completes a new instance. No other step may be delivered before its steps."""
        run = self.flow.start("another")
        for queue in (self.payments, self.shipping):
            message = take(queue)
            assert message.payload == b"another"
            message.reply("fine")
        assert run.wait(PATIENCE).state == "done"


@pytest.mark.parametrize("end", ["cancel", "reject", "purge"])
def test_a_step_that_was_ended_is_not_retried(client: ringway.Client, name: str, end: str) -> None:
    order = Order(client, name, "retries = 2\npause = '1ms'")
    run = order.flow.start()
    until(order.payments.jobs, PATIENCE)
    if end == "cancel":
        assert order.payments.job(order.payments.jobs()[0].id).cancel() == "cancelled"
    elif end == "reject":
        take(order.payments).fail("the card is declined", retry=False)
    else:
        assert order.payments.purge() == 1
    state = run.wait(PATIENCE)
    assert (state.state, state.steps[0].attempts) == ("failed", 1)
    order.complete_another()


@pytest.mark.parametrize("retries", [0, 3])
def test_the_retries_of_a_step_replace_other_limits(
    client: ringway.Client, pool: Pool, retries: int
) -> None:
    name = pool.queue.name
    pool.queue.alter(deliveries_max=2)
    code = (
        f"import ringway\nhandle = ringway.Tasks({name!r})\n"
        "@handle.task(retries=1)\n"
        "def charge(_):\n"
        "    with open('runs', 'a') as file:\n"
        "        file.write('x')\n"
        "    raise ValueError('no paper')"
    )
    pool.start(code)
    flow = client.flow(name)
    flow.define(f"[a]\nqueue = '{name}'\ntask = 'charge'\nretries = {retries}\npause = '10ms'")
    state = flow.start("1").wait(PATIENCE)
    assert state.state == "failed" and "no paper" in str(state.stuck)
    assert len(pool.read("runs")) == retries + 1
    pool.wait(lambda: pool.queue.stat()["messages"] == 0)
    pool.wait(lambda: client.open(f"{name}.dead").stat()["messages"] == 1)


def test_a_reader_of_dead_letters_completes_no_step(client: ringway.Client, name: str) -> None:
    order = Order(client, name)
    run = order.declined()
    take(client.open(f"{name}-payments.dead")).reply("ticket opened")
    order.complete_another()
    assert [step.state for step in run.state().steps] == ["failed", "waiting"]


def test_a_redrive_continues_the_instance(client: ringway.Client, name: str) -> None:
    order = Order(client, name)
    run = order.declined()
    assert order.payments.redrive().moved == 1
    take(order.payments).reply("paid")
    take(order.shipping).reply("shipped")
    state = run.wait(PATIENCE)
    assert [step.result for step in state.steps] == [b"paid", b"shipped"]


@pytest.mark.parametrize("meanwhile", ["cancel", "complete", "retry"])
def test_a_redrive_drops_a_step_that_is_not_needed(
    client: ringway.Client, name: str, meanwhile: str
) -> None:
    order = Order(client, name)
    run = order.declined()
    if meanwhile == "cancel":
        run.cancel()
    elif meanwhile == "complete":
        run.complete("charge", "paid")
        take(order.shipping).reply("shipped")
    else:
        run.retry()
        take(order.payments)
    order.payments.redrive()
    order.complete_another()
    assert client.open(f"{name}-payments.dead").stat()["messages"] == 0


def test_puts_with_one_key_start_an_instance_each(client: ringway.Client, name: str) -> None:
    order, starts = Order(client, name), client.open(f"{name}.flow")
    ids = [f"order-{number}" for number in range(3)]
    assert not any(starts.put(id=id, key="customer-3").duplicate for id in ids)
    until(lambda: [run.id for run in order.flow.runs()] == ids, PATIENCE)
    assert starts.put(id=ids[0], key="customer-4").duplicate


@pytest.mark.parametrize("way", ["python", "put", "command", "http"])
def test_steps_inherit_tenant_and_priority(
    client: ringway.Client, address: str, name: str, way: str
) -> None:
    order = Order(client, name)
    if way == "python":
        order.flow.start(id="one", tenant="ann", priority=5)
    elif way == "put":
        client.open(f"{name}.flow").put(id="one", tenant="ann", priority=5)
    elif way == "command":
        command(address, "flow", "start", name, "--id=one", "--tenant=ann", "--priority=5")
    else:
        path = f"/v1/workflows/{name}/instances/one"
        assert http(address, "PUT", f"{path}?priority=8")[0] == 400
        assert http(address, "PUT", f"{path}?tenant=ann&priority=5")[0] == 201
    for queue in (order.payments, order.shipping):
        message = take(queue)
        assert (message.tenant, message.priority) == ("ann", 5)
        message.reply("fine")
    assert not order.flow.start(id="one", tenant="ann").was_started
    with pytest.raises(ringway.Conflict):
        order.flow.start(id="one", tenant="bob")


def test_a_child_inherits_tenant_and_priority(client: ringway.Client, name: str) -> None:
    child, parent = Order(client, name), client.flow(f"{name}-parent")
    parent.define(f"[child]\nqueue = '{name}.flow'")
    parent.start(tenant="ann", priority=5)
    message = take(child.payments)
    assert (message.tenant, message.priority) == ("ann", 5)


def test_steps_obey_the_limit_of_their_tenant(client: ringway.Client, name: str) -> None:
    order = Order(client, name)
    order.payments.alter(tenant_concurrency=1)
    for tenant in ["ann"] * 4 + ["bob"]:
        order.flow.start(tenant=tenant)
    until(lambda: order.payments.stat()["messages"] == 5, PATIENCE)
    assert {take(order.payments).tenant for _ in range(2)} == {"ann", "bob"}
    assert order.payments.take(10) == []


def test_steps_name_tasks(client: ringway.Client, pool: Pool) -> None:
    name = pool.queue.name
    pool.start(
        f"import ringway\nhandle = ringway.Tasks({name!r})\n"
        "handle.task(name='wrap')(lambda it: [it])\n"
        "handle.task(name='twice')(lambda it: it * 2)"
    )
    flow = client.flow(name)
    flow.define(
        f"[a]\nqueue = '{name}'\ntask = 'wrap'\n"
        f"[b]\nqueue = '{name}'\ntask = 'twice'\nafter = 'a'\ninput = 'a'"
    )
    assert flow.start('{"sum": 7}').wait(PATIENCE).result == b'[{"sum": 7}, {"sum": 7}]'
    assert flow.start('no "JSON"').wait(PATIENCE).result == rb'["no \"JSON\"", "no \"JSON\""]'
    assert flow.start().wait(PATIENCE).result == b'["", ""]'
    with pytest.raises(ringway.InvalidOption):
        flow.define("[a]\nsignal = true\ntask = 'wrap'")


def test_tasks_give_and_get_lists_and_times(client: ringway.Client, pool: Pool) -> None:
    name = pool.queue.name
    pool.start(
        f"import ringway\nhandle = ringway.Tasks({name!r})\n"
        "handle.task(name='list')(lambda: ['3', 3, ''])\n"
        "handle.task(name='plan')(lambda: '2026-01-01T00:00:00Z')\n"
        "handle.task(name='show')(lambda it: repr(it))"
    )
    flow = client.flow(name)
    flow.define(
        "".join(f"[{task}]\nqueue = '{name}'\ntask = '{task}'\n" for task in ("list", "plan"))
        + f"[show]\nqueue = '{name}'\ntask = 'show'\nafter = ['list', 'plan']\n"
        "each = 'list'\nat = 'plan'"
    )
    assert flow.start().wait(PATIENCE).result == b"""["'3'","3","''"]"""
    with pytest.raises(ringway.InvalidOption, match="only waits"):
        flow.define(f"[a]\ndelay = '1s'\n[b]\nqueue = '{name}'\nafter = 'a'\neach = 'a'")


def test_a_step_with_retries_knows_its_attempt(client: ringway.Client, pool: Pool) -> None:
    pool.start("def handle(job):\n    assert job.deliveries == 3\n    return 'third'")
    flow = client.flow(pool.queue.name)
    flow.define(f"[a]\nqueue = '{pool.queue.name}'\nretries = 2\npause = '1ms'")
    assert flow.start().wait(PATIENCE).result == b"third"


STOPPABLE = """
import os, time, ringway

def handle(job):
    def note(event):
        with open("events", "a") as file:
            print(event, file=file)
    try:
        note("begun")
        while not os.path.exists("finish"):
            time.sleep(0.02)
    except ringway.Cancelled:
        note("stopped")
        raise
    note("finished")
"""


@pytest.mark.parametrize("way", ["python", "command", "http", "no stop"])
def test_a_cancellation_can_stop_running_steps(
    client: ringway.Client, address: str, pool: Pool, way: str
) -> None:
    name = pool.queue.name
    pool.start(STOPPABLE, "--cancel-grace=1m")
    flow = client.flow(name)
    flow.define(f"[a]\nqueue = '{name}'\nretries = 2")
    run = flow.start()
    pool.wait(lambda: pool.read("events"))
    if way == "command":
        command(address, "flow", "cancel", run.id, "--stop")
    elif way == "http":
        assert http(address, "DELETE", f"/v1/workflows/{name}/instances/{run.id}?stop")[0] == 200
    else:
        run.cancel(stop=way == "python")
    if way == "no stop":
        time.sleep(0.5)  # for a wrong signal to arrive
        (pool.folder / "finish").touch()
    pool.wait(lambda: pool.queue.stat()["messages"] == 0)
    assert pool.read("events").split() == ["begun", "finished" if way == "no stop" else "stopped"]
    assert run.state().state == "cancelled"


def test_a_step_can_be_stopped_by_its_timeout(client: ringway.Client, pool: Pool) -> None:
    name = pool.queue.name
    pool.start(STOPPABLE, "--cancel-grace=1m")
    flow = client.flow(name)
    flow.define(f"[a]\nqueue = '{name}'\ntimeout = '1s'\nretries = 100\npause = '1ms'\nstop = true")
    run = flow.start()
    pool.wait(lambda: "stopped" in pool.read("events"))
    (pool.folder / "finish").touch()
    assert run.wait(PATIENCE).state == "done"


def test_a_start_can_be_repeated_under_a_full_quota(tmp_path: Path) -> None:
    flags = "--quota", "order.flow=0,64KiB"
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        flow, payload = client.flow("order"), f'"{"x" * 10_000}"'
        flow.define("[approval]\nsignal = true")
        with pytest.raises(ringway.QuotaExceeded):
            for number in range(100):
                flow.start(payload, id=str(number))
        assert flow.start(payload, id="0").was_started is False
        assert http(address, "PUT", "/v1/workflows/order/instances/0", payload[1:-1])[0] == 200
        with pytest.raises(ringway.QuotaExceeded):
            flow.start(payload, id="new")
