"""The contract of Django's Tasks framework, with real pools."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from asgiref.sync import async_to_sync
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.tasks import default_task_backend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.tasks.signals import task_enqueued
from django.utils import timezone, translation
from django.utils.functional import SimpleLazyObject
from pools import PACKAGE, PATIENCE
from project import Project, Result, finished, reach
from server import serving

import ringway
from ringway import testing


def test_a_result_follows_its_task(project: Project, shop: Any) -> None:
    result = shop.echo.using(priority=10).enqueue((1, b"text"), noted=False)
    waiting = shop.echo.get_result(result.id)
    assert waiting == result and len(result.id) < 64
    assert (waiting.status, waiting.args, waiting.attempts) == ("READY", [[1, "text"]], 0)
    assert waiting.enqueued_at and not (waiting.started_at or waiting.finished_at)
    project.work()
    assert finished(result).return_value == [1, "text"]
    done = shop.echo.get_result(result.id)
    assert done == result
    assert (done.task.priority, done.kwargs, done.attempts) == (10, {"noted": False}, 1)
    assert done.enqueued_at == waiting.enqueued_at <= done.started_at == done.last_attempted_at
    assert done.finished_at and done.errors == []
    with pytest.raises(TaskResultMismatch):
        shop.turn.get_result(result.id)
    for unknown in ("default-1", "other-1", "", "\n", "x" * 300):
        with pytest.raises(TaskResultDoesNotExist):
            shop.echo.get_result(unknown)


def test_async_tasks_and_methods(project: Project, shop: Any) -> None:
    project.work()

    async def story() -> Any:
        result = await shop.awaits.aenqueue(4)
        while not result.is_finished:
            await asyncio.sleep(0.01)
            await result.arefresh()
        return (await shop.awaits.aget_result(result.id)).return_value

    assert asyncio.run(story()) == 0.25
    assert finished(shop.awaits.enqueue(0)).errors[0].exception_class is ZeroDivisionError


def test_rich_arguments_and_results(project: Project, shop: Any) -> None:
    project.work()
    value = {"at": timezone.now(), "ids": [uuid4()], "price": shop.Price(Decimal("9.90"))}
    result = shop.echo.get_result(finished(shop.echo.enqueue(value)).id)
    assert result.return_value == result.args[0] == value
    with pytest.raises(TypeError, match=r"argument 'value' of shop\.tasks\.echo"):
        shop.echo.enqueue(value=object())
    assert finished(shop.echo.enqueue("x" * 40_000)).return_value == "x" * 40_000


def test_keys_and_lazy_values(project: Project, shop: Any) -> None:
    project.work()
    keyed = {7: {None: 1.5}, b"text": True}
    result = shop.echo.get_result(finished(shop.echo.enqueue(keyed)).id)
    wanted = shop.echo.using(backend="immediate").enqueue(keyed).return_value
    assert result.return_value == result.args[0] == wanted
    yes = translation.gettext_lazy("Yes")
    lazy = [SimpleLazyObject(lambda: 7), SimpleLazyObject(lambda: {yes: b"a"}), shop.Price(yes)]
    with translation.override("de"):
        result = shop.echo.enqueue(lazy)
    assert finished(result).return_value == [7, {"Ja": "a"}, shop.Price("Ja")]
    with pytest.raises(TypeError, match=r"argument 1 .* type Project"):
        shop.echo.enqueue(SimpleLazyObject(lambda: project))


def test_the_first_and_the_last_datetime(project: Project, shop: Any) -> None:
    project.work()
    for zone in map(ZoneInfo, ("UTC", "Asia/Tokyo", "America/Lima")):
        never = shop.turn.using(run_after=datetime.max.replace(tzinfo=zone)).enqueue()
        found = shop.turn.get_result(never.id)
        assert (found.status, found.task.run_after.year) == ("READY", 9999)
        past = shop.turn.using(run_after=datetime.min.replace(tzinfo=zone)).enqueue()
        assert finished(past).status == "SUCCESSFUL"


def test_retries_and_errors(project: Project, shop: Any) -> None:
    project.work()
    result = finished(shop.fails.enqueue(2))
    assert (result.return_value, result.attempts) == ([3, result.id, 2], 3)
    assert result.started_at and result.last_attempted_at
    assert result.started_at < result.last_attempted_at and "unknown" not in result.worker_ids
    failed = shop.fails.get_result(finished(shop.fails.enqueue(3)).id)
    assert (failed.status, failed.attempts, failed.args) == ("FAILED", 3, [3])
    for attempt, error in enumerate(failed.errors, 1):
        assert error.exception_class is LookupError
        assert error.traceback.startswith("Traceback") and "in fails\n" in error.traceback
        assert error.traceback.endswith(f"LookupError: attempt {attempt}\n")
    project.configure(retries=1)
    assert finished(shop.awaits.enqueue(0)).attempts == 2


def test_each_kind_of_failure_has_an_error(project: Project, shop: Any) -> None:
    pool = project.work()
    for how, kind, text in [
        ("reject", ringway.Reject, "no such customer"),
        ("set", ringway.Reject, "the result of shop.tasks.misbehaves is no JSON"),
        ("large", ringway.Reject, "64 KiB"),
        ("crash", ringway.JobFailed, "3"),
    ]:
        result = finished(shop.misbehaves.enqueue(how))
        [error] = result.errors
        assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, kind)
        assert text in error.traceback
    result = reach(shop.misbehaves.enqueue("hang"), lambda it: it.status == "RUNNING")
    assert result.started_at and shop.misbehaves.get_result(result.id).args == ["hang"]
    pool.queue.job(result.id).cancel()
    assert finished(result).errors[-1].exception_class is ringway.JobCancelled


def test_signals(project: Project, shop: Any) -> None:
    enqueued = []

    def note(sender: type, task_result: Result, **_: object) -> None:
        enqueued.append((sender.__name__, task_result.id, bool(task_result.enqueued_at)))

    task_enqueued.connect(note)
    result = shop.echo.enqueue(noted=True)
    task_enqueued.disconnect(note)
    assert enqueued == [("RingwayBackend", result.id, True)]
    project.work()
    finished(result)
    for task, value in (shop.fails, 3), (shop.awaits, 1), (shop.awaits, 0):
        finished(task.enqueue(value, noted=True))
    sent = finished(shop.noted.enqueue()).return_value
    assert {sender for sender, _, _ in sent} == {"RingwayBackend"}
    assert " ".join(f"{status}:{errors}" for _, status, errors in sent) == (
        "RUNNING:0 SUCCESSFUL:0 RUNNING:0 RUNNING:1 RUNNING:2 FAILED:3"
        " RUNNING:0 SUCCESSFUL:0 RUNNING:0 FAILED:1"
    )


def test_priorities_times_and_queues(project: Project, shop: Any) -> None:
    tomorrow = timezone.now() + timedelta(days=1)
    later = shop.turn.using(run_after=tomorrow, priority=100).enqueue()
    mail = shop.echo.using(queue_name="mails").enqueue(7)
    priorities = [0, -100, 100, 2, -1, 10, 50, -10]
    results = [shop.turn.using(priority=it).enqueue() for it in priorities]
    project.client.declare(f"{project.prefix}default", concurrency=1)  # no job waits in the pool
    pool = project.work()
    results.sort(key=lambda it: finished(it).return_value)
    assert [it.task.priority for it in results] == sorted(priorities, reverse=True)
    assert shop.turn.get_result(later.id).task.run_after == tomorrow
    assert pool.queue.job(later.id).state() == "scheduled"
    found = shop.echo.get_result(mail.id)
    assert (found.status, found.task.queue_name, found.args) == ("READY", "mails", [7])
    assert finished(shop.turn.using(run_after=tomorrow - timedelta(days=2)).enqueue()).attempts == 1
    for wrong in (
        {"priority": 101},
        {"queue_name": "other"},
        {"run_after": tomorrow.replace(tzinfo=None)},
    ):
        with pytest.raises(InvalidTask):
            shop.turn.using(**wrong)


def test_any_queue_is_allowed_without_a_list_but_an_id_declares_none(
    project: Project, shop: Any
) -> None:
    project.configure(queues=[])
    result = shop.echo.using(queue_name="a-b").enqueue(1)
    assert shop.echo.get_result(result.id).args == [1]
    with pytest.raises(TaskResultDoesNotExist):
        shop.echo.get_result("invented-1")
    assert project.client.queues(f"{project.prefix}invented") == []
    with pytest.raises(InvalidTask):
        shop.echo.using(queue_name="q" * 39)
    project.configure(queues=["default", "q" * 200])
    result = shop.echo.using(queue_name="q" * 200).enqueue(2)
    assert len(result.id) < 64 and shop.echo.get_result(result.id).args == [2]


def test_a_worker_runs_declared_tasks_and_nothing_else(project: Project, shop: Any) -> None:
    pool = project.work()
    paths = "os.abort", "shop.tasks.undeclared", "shop.cleanup.run", "shop.none.run", "", "."
    for error in pool.refusals(*(json.dumps({"task": path}) for path in paths)):
        assert "is no task of this worker" in error
    assert not (pool.folder / "imported").exists()
    assert pool.ask('{"task": "shop.mails.greet", "args": ["Ann"]}') == b'"Hello, Ann"'
    assert finished(shop.elsewhere.using(backend="default").enqueue()).status == "SUCCESSFUL"


def test_the_job_of_a_schedule_has_a_result(project: Project, shop: Any) -> None:
    queue = project.work().queue
    queue.alter(track="1h")
    queue.set_schedule("nightly", '{"task": "shop.tasks.fails", "args": [1]}', cron="0 3 1 1 *")
    id = queue.run_schedule("nightly").last_id
    assert id and queue.job(id).wait(PATIENCE).state == "done"
    result = shop.fails.get_result(id)
    assert (result.args, result.return_value) == ([1], [2, id, 1])


def test_a_put_outside_of_a_transaction_needs_no_database(project: Project, shop: Any) -> None:
    project.configure(on_commit=True)
    transaction.get_connection().close()
    shop.turn.enqueue().refresh()
    assert transaction.get_connection().connection is None


@pytest.mark.parametrize("options", [{}, {"on_commit": True}], ids=["default", "chosen"])
def test_a_put_waits_for_the_commit(project: Project, shop: Any, options: dict[str, Any]) -> None:
    project.configure(**options)
    app = ringway.Tasks(f"{project.prefix}default", project.address)
    plain: Any = app.task(name="plain")(lambda: None)
    task = plain.options(**options)
    for put in (shop.turn.enqueue, task.put, lambda: app.put_many([task.prepare()])[0]):
        before = app.queue.stat()["puts"]
        with suppress(KeyError), transaction.atomic():
            put()
            raise KeyError
        with transaction.atomic():
            kept = put()
            with suppress(KeyError), transaction.atomic():
                put()
                raise KeyError
            assert app.queue.stat()["puts"] == before
        assert (app.queue.stat()["puts"], app.job(kept.id).state()) == (before + 1, "waiting")
        assert app.job(put().id).state() == "waiting"
    with transaction.atomic():
        assert plain.options(on_commit=False).put().state() == "waiting"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"adress": "host"}, "no option 'adress'"),
        ({"retries": -1}, "retries is -1"),
        ({"address": "host:port"}, "port"),
        ({"prefix": "a b"}, "no name of a queue"),
        ({"imports": "shop.mails"}, "pass a list"),
        ({"on_commit": "other"}, "DATABASES lacks"),
        ({"tls": True, "ca": "missing.pem"}, "missing.pem"),
    ],
)
def test_checks(project: Project, options: dict[str, Any], text: str) -> None:
    assert checks.run_checks() == []
    project.configure(**options)
    [error] = checks.run_checks()
    assert error.id == "ringway.E001" and text in error.msg


def test_the_application_makes_django_run_the_checks(tmp_path: Path) -> None:
    backend = {"BACKEND": "ringway.django.RingwayBackend", "OPTIONS": {"adress": "host"}}
    settings = f"INSTALLED_APPS = ['ringway.django']\nTASKS = {{'default': {backend}}}"
    (tmp_path / "bare.py").write_text(settings)
    command = [sys.executable, "-m", "django", "check", "--settings", "bare"]
    variables = os.environ | {"PYTHONPATH": PACKAGE}
    ended = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert ended.returncode == 1 and "ringway.E001" in ended.stderr


def test_the_environment_has_the_token_for_an_address(
    project: Project, shop: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path, "--token", "secret") as address:
        monkeypatch.setenv("RINGWAY_TOKEN", "secret")
        monkeypatch.setenv("RINGWAY_CA", "only for TLS")
        project.configure(address=address)
        shop.turn.enqueue().refresh()
        project.configure(token="")
        with pytest.raises(ringway.Unauthorized):
            shop.turn.enqueue()


def test_wrong_options_are_refused_without_a_check(project: Project, shop: Any) -> None:
    project.configure(retrys=1)
    with pytest.raises(ImproperlyConfigured, match="retrys"):
        shop.turn.enqueue()


def test_a_unit_test_needs_no_server(project: Project, shop: Any) -> None:
    project.configure(address="127.0.0.1:1")
    with testing.Pool() as pool:
        flaky, later = shop.fails.enqueue(1), shop.awaits.using(run_after=pool.now + timedelta(3))
        reminder = later.enqueue(2)
        pool.run_ready()
        flaky.refresh()
        assert (flaky.status, flaky.attempts, len(flaky.errors)) == ("READY", 1, 1)
        assert default_task_backend.get_result(reminder.id).args == [2]
        pool.run()
        assert finished(flaky).return_value == [2, flaky.id, 1]
        assert finished(reminder).return_value == 0.5
        assert [put.task for put in pool.puts] == ["shop.tasks.fails", "shop.tasks.awaits"]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_tasks_of_a_unit_test_share_its_connection(shop: Any, is_async: bool) -> None:
    app = ringway.Tasks("plain")
    plain, awaiting = app.task(shop.session.func), app.task(shop.async_session.func)

    def story() -> list[Any]:
        results = [shop.session.enqueue(), shop.async_session.enqueue()]
        jobs = [plain.put(), awaiting.put()]
        pool.run()
        return [finished(it).return_value for it in results] + [it.result() for it in jobs]

    async def async_story() -> list[Any]:
        return story()

    with testing.Pool() as pool:
        # Django's TestCase runs an async method in this way.
        sessions = async_to_sync(async_story)() if is_async else story()
    assert sessions == [shop.session.call()] * 4
