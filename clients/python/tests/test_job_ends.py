"""Each end of a job reaches its caller and the metrics, and a confirmed put is never lost."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from typing import Any

import pytest
from operating import client_fixture, take, wait_for_metric  # noqa: F401
from pools import PATIENCE
from server import until

import ringway
from ringway import testing

ENDS: dict[str, Callable[[ringway.Queue], object]] = {
    "purge": lambda queue: queue.purge(),
    "remove": lambda queue: queue.remove(0),
    "cancel": lambda queue: queue.job("job").cancel(),
    "delete": lambda queue: queue.delete(),
}


@pytest.mark.parametrize("end", ENDS)
def test_a_caller_learns_that_its_job_is_gone(client: ringway.Client, name: str, end: str) -> None:
    queue = client.declare(name, track="1h")
    call = queue.call("x", headers={"ringway-id": "job"}, timeout=PATIENCE)
    until(lambda: queue.stat()["ready"])
    ENDS[end](queue)
    with pytest.raises(ringway.JobFailed):
        call.result()


def test_a_call_with_the_id_of_another_job_is_refused(client: ringway.Client, name: str) -> None:
    queue = client.declare(name)
    queue.put("x", id="job")
    with pytest.raises(ringway.Conflict):
        queue.call("x", headers={"ringway-id": "job"}, timeout=PATIENCE).result()


def test_a_dead_letter_answers_no_caller(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, track="1h")
    call = queue.call("x", headers={"ringway-id": "job"}, timeout=PATIENCE)
    take(queue).fail("declined", retry=False)
    take(client.open(f"{name}.dead")).reply("ticket opened")
    with pytest.raises(ringway.JobFailed, match="declined"):
        call.result()
    assert queue.job("job").state() == "dead"


def test_a_dead_job_is_known_while_its_letter_exists(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, track=0.1)
    queue.put(id="dead")
    take(queue).fail("the carrier is down", retry=False)
    queue.put(id="done")
    take(queue).ack()
    until(lambda: [job.id for job in queue.jobs()] == ["dead"], PATIENCE)
    assert queue.job("dead").retry() == "waiting"
    assert take(queue).id == "dead"


def test_a_job_that_is_being_cancelled_absorbs_no_put(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, track="1h")
    queue.put("old", id="export")
    running = take(queue)
    assert queue.job("export").cancel() == "cancelling"
    with pytest.raises(ringway.Conflict):
        queue.put("new", id="export")
    running.fail("it was cancelled")
    assert queue.job("export").wait(PATIENCE).state == "cancelled"
    assert not queue.put("new", id="export").duplicate
    assert take(queue).payload == b"new"


def test_an_expired_job_absorbs_no_put(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, track="1h")
    queue.put("old", id="export", ttl=0.01)
    time.sleep(0.05)
    assert not queue.put("new", id="export").duplicate
    assert take(queue).payload == b"new"


@pytest.fixture(params=["real", "testing"])
def app(request: pytest.FixtureRequest, address: str, name: str) -> Iterator[ringway.Tasks]:
    """Two tasks, with a server or with its substitute. No worker runs them."""
    app = ringway.Tasks(name, address)
    for task in ("invoice", "ship"):
        app.task(name=task)(lambda: None)
    with closing(app), nullcontext() if request.param == "real" else testing.Pool():
        yield app


def test_the_id_of_another_task_or_tenant_is_refused(app: ringway.Tasks) -> None:
    invoice, ship = app.tasks.values()
    first = invoice.options(id="order-7", tenant="ann").put()
    assert invoice.options(id="order-7", tenant="ann").put().duplicate
    for task, tenant in (ship, "ann"), (invoice, "bob"):
        with pytest.raises(ringway.Conflict):
            task.options(id="order-7", tenant=tenant).put()
    assert (first.details().task, first.details().tenant) == ("invoice", "ann")


@pytest.mark.parametrize(("task", "tenant"), [("ship", "ann"), ("invoice", "bob")])
def test_a_handle_leaves_a_later_job_of_another_task_or_tenant_alone(
    app: ringway.Tasks, task: str, tenant: str
) -> None:
    first = app.tasks["invoice"].options(id="order-7", tenant="ann").put()
    first.cancel()
    later = app.tasks[task].options(id="order-7", tenant=tenant).put()
    for request in (first.state, first.cancel, first.result):
        with pytest.raises(ringway.NoSuchJob):
            request()
    assert later.state() == "waiting"


def test_a_unit_test_refuses_the_id_of_a_job_that_is_being_cancelled() -> None:
    app = ringway.Tasks("replacing")

    @app.task
    def export() -> Any:
        assert app.job("export").cancel() == "cancelling"
        with pytest.raises(ringway.Conflict):
            export.options(id="export").put()
        raise ringway.Postpone(1)

    with testing.Pool() as pool:
        assert export.options(id="export").put().wait().state == "cancelled"
        assert pool.puts[0].exceptions == []


def test_the_metrics_count_each_end_once(client: ringway.Client, address: str, name: str) -> None:
    queue = client.declare(name, track="1h")
    queue.put_many(ringway.NewMessage(id=id) for id in ["done", "again", "dead", "cancelled", "x"])
    take(queue).ack()
    take(queue).reply("fine")
    take(queue).fail("declined", retry=False)
    for _ in range(2):
        assert queue.job("cancelled").cancel() == "cancelled"
    assert queue.purge() == 1
    queue.put(id="expired", ttl=0.01)
    time.sleep(0.05)
    assert queue.take() == []
    for state, count in dict(done=2, dead=1, cancelled=1, removed=1, expired=1).items():
        wait_for_metric(address, "ringway_queue_jobs_ended_total", count, queue=name, state=state)


def test_the_metrics_name_the_limit_that_holds_jobs_back(
    client: ringway.Client, address: str, name: str
) -> None:
    limits: dict[str, Any]
    limits = dict(concurrency=1, tenant_concurrency=1, rate="1/h", tenant_rate="1/h")
    queues = {it: client.declare(f"{name}-{it}", **{it: value}) for it, value in limits.items()}
    for queue in queues.values():
        queue.put_many([ringway.NewMessage(tenant="ann")] * 2)
        take(queue)
        assert queue.take() == []
    for limit, queue in queues.items():
        wait_for_metric(address, "ringway_queue_limit_reached", 1, queue=queue.name, limit=limit)
    for limit, queue in queues.items():
        none: dict[str, Any] = {limit: 0}
        queue.alter(**none)
        wait_for_metric(address, "ringway_queue_limit_reached", None, queue=queue.name, limit=limit)


def test_a_payload_names_its_task_without_a_header(client: ringway.Client, name: str) -> None:
    queue = client.declare(name)
    queue.put('{"task": "charge", "args": [7]}', id="order-7")
    assert queue.put('{"args": [7], "task": "charge"}', id="order-7", keep_earlier=True).duplicate
    with pytest.raises(ringway.Conflict):
        queue.put('{"task": "refund", "args": [7]}', id="order-7", keep_earlier=True)
    assert queue.job("order-7").details().task == "charge"


def test_a_job_expires_while_it_waits_for_its_key(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        jobs = client.declare(name, track="1h")
        jobs.put("long", key="customer")
        jobs.put("old", id="sync", key="customer")
        assert [it.payload for it in jobs.take(2, lease=600)] == [b"long"]
        jobs.alter(ttl=0.2)
        assert jobs.job("sync").wait(PATIENCE).state == "expired"
        assert not jobs.put("new", id="sync", key="customer").duplicate
