"""Jobs that wait for a commit: their failures, and the transaction of a unit test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django import test
from django.db import transaction
from project import Project

import ringway
from ringway import testing


def test_a_job_that_would_be_refused_raises_before_the_commit(project: Project, shop: Any) -> None:
    project.configure(on_commit=True)
    queue = project.client.open(f"{project.prefix}default")
    app = ringway.Tasks(queue.name, project.address, on_commit=True)
    plain: Any = app.task(name="plain")(lambda: None)
    with transaction.atomic():
        with pytest.raises(ringway.TooLarge):
            shop.echo.enqueue("x" * 17_000_000)
        with pytest.raises(ringway.InvalidOption):
            plain.options(delay=1, at=1).put()
        shop.echo.enqueue("x" * 100_000)
    assert queue.stat()["puts"] == 1


def test_a_wait_within_the_transaction_raises(project: Project) -> None:
    app = ringway.Tasks(f"{project.prefix}default", project.address)
    plain: Any = app.task(name="plain")(lambda: None)
    earlier, other = plain.options(id="again").put(), plain.put()
    earlier.cancel()
    with transaction.atomic():
        job = plain.options(id="again").put()
        for ask in (job.result, job.state, job.cancel, app.job("again").wait):
            with pytest.raises(ringway.NoSuchJob, match="when its transaction commits"):
                ask()
        with pytest.raises(ringway.InvalidArgument, match="call the task after the commit"):
            plain.call()
        assert other.state() == "waiting"
    assert job.state() == "waiting"


def test_by_default_a_put_ignores_the_transaction_of_a_test(project: Project) -> None:
    app = ringway.Tasks(f"{project.prefix}default", project.address)
    plain: Any = app.task(name="plain")(lambda: None)
    case: Any = test.TestCase
    blocks = case._enter_atomics()
    try:
        assert plain.put().state() == "waiting"
    finally:
        case._rollback_atomics(blocks)


def test_a_failed_put_does_not_stop_the_others(project: Project, shop: Any) -> None:
    project.configure(on_commit=True)
    project.client.declare(f"{project.prefix}mails").pause("puts")
    mail = shop.echo.using(queue_name="mails")
    with pytest.raises(ringway.Paused) as raised, transaction.atomic():
        results = [task.enqueue() for task in (mail, shop.echo, mail, shop.echo)]
        with suppress(KeyError), transaction.atomic():
            shop.echo.enqueue()
            raise KeyError
    assert list(raised.value.unstored) == [results[0].id, results[2].id]
    assert all(id in str(raised.value) for id in raised.value.unstored)
    assert project.client.open(f"{project.prefix}default").stat()["puts"] == 2


def test_a_commit_waits_once_for_a_missing_server(project: Project, shop: Any) -> None:
    project.configure(on_commit=True, address="127.0.0.1:1", connect_timeout=0.05)
    with pytest.raises(ringway.ConnectFailed) as raised, transaction.atomic():
        ids = [shop.echo.enqueue().id for _ in range(3)]
    assert [error.job_id for error in raised.value.unstored.values()] == ids


@pytest.fixture
def pool(project: Project) -> Iterator[testing.Pool]:
    """A pool within the transaction of a TestCase."""
    project.configure(on_commit=True)
    case: Any = test.TestCase
    blocks = case._enter_atomics()
    with testing.Pool() as pool:
        yield pool
    case._rollback_atomics(blocks)


def test_the_transaction_of_a_test_does_not_count(shop: Any, pool: testing.Pool) -> None:
    with test.TestCase.captureOnCommitCallbacks(execute=True):
        shop.echo.enqueue(1)
    with transaction.atomic():
        result = shop.echo.enqueue(2)
        with suppress(KeyError), transaction.atomic():
            shop.echo.enqueue("rolled back")
            raise KeyError
        assert len(pool.puts) == 1
    result.refresh()
    shop.parent.enqueue()
    pool.run()
    assert [put.args for put in pool.puts] == [[1], [2], [], ["child"], ["by hand"]]


def test_an_async_test_gets_its_jobs(shop: Any, pool: testing.Pool) -> None:
    async def story() -> None:
        with test.TestCase.captureOnCommitCallbacks(execute=True):
            await shop.echo.aenqueue(1)
            await sync_to_async(transaction.atomic(shop.echo.enqueue))(2)
        assert [put.args for put in pool.puts] == [[1], [2]]

    async_to_sync(story)()
