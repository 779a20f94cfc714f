"""The database connections of workers: between jobs, across forks, and through a restart."""

from __future__ import annotations

import json
from typing import Any

import pytest
from pools import PATIENCE
from postgres import Postgres
from project import Project, finished
from server import until

import ringway

CONNECTIONS = {
    "for each job": {},
    "persistent": {"CONN_MAX_AGE": None},
    "checked": {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
    "pooled": {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1}}, "CONN_HEALTH_CHECKS": True},
}


@pytest.mark.parametrize("kind", CONNECTIONS)
def test_no_job_fails_after_a_restart_of_the_database(
    project: Project, shop: Any, database: Postgres, kind: str
) -> None:
    pool = project.work(SHOP_CONNECTIONS=json.dumps(CONNECTIONS[kind]), SHOP_QUERIES_AT_IMPORT="1")

    def sessions() -> list[Any]:
        tasks = (shop.session, shop.session, shop.async_session, shop.async_session)
        return [finished(task.enqueue()).return_value for task in tasks]

    before = sessions()
    is_kept = kind != "for each job"
    assert (before[0] == before[1], before[2] == before[3]) == (is_kept, is_kept)
    database.stop()
    database.start()
    after = sessions()
    assert len({worker for worker, _ in before + after}) == 1
    assert "--fresh" not in pool.log()


@pytest.mark.parametrize("kind", ["persistent", "pooled"])
def test_forked_workers_share_no_connection(project: Project, shop: Any, kind: str) -> None:
    connections = json.dumps(CONNECTIONS[kind])
    pool = project.work(workers=2, SHOP_CONNECTIONS=connections, SHOP_QUERIES_AT_IMPORT="1")
    results = [shop.meets.enqueue() for _ in range(2)]
    workers, sessions = zip(*(finished(it).return_value for it in results), strict=True)
    assert len(set(workers)) == len(set(sessions)) == 2 and "--fresh" not in pool.log()


@pytest.mark.parametrize("kind", ["persistent", "pooled"])
def test_a_job_inherits_no_state_of_django(project: Project, shop: Any, kind: str) -> None:
    project.work(SHOP_CONNECTIONS=json.dumps(CONNECTIONS[kind]))
    for in_generator in (True, False):
        assert finished(shop.leaves_a_block.enqueue(in_generator)).status == "FAILED"
        assert finished(shop.session.enqueue()).status == "SUCCESSFUL"
    first, second = (finished(shop.locale.enqueue()).return_value for _ in range(2))
    assert first == second


def test_plain_tasks_get_new_connections_too(project: Project, database: Postgres) -> None:
    project.work("shop.plain:app", SHOP_CONNECTIONS=json.dumps(CONNECTIONS["persistent"]))
    app = ringway.Tasks(f"{project.prefix}default", project.address)
    session: Any = app.task(name="session")(lambda: None)
    worker, first = session.put().result(PATIENCE)
    assert session.put().result(PATIENCE) == [worker, first]
    database.stop()
    with pytest.raises(ringway.JobFailed, match="OperationalError"):
        session.put().result(PATIENCE)
    database.start()
    assert session.put().result(PATIENCE)[0] == worker


def test_a_task_fails_if_it_leaves_changes_uncommitted(project: Project, shop: Any) -> None:
    pool = project.work()
    for task in (shop.forgets_to_commit, shop.async_forgets_to_commit):
        for how in ("manual", "atomic"):
            [error] = finished(task.enqueue(how)).errors
            assert "changes are rolled back" in error.traceback
        for how in ("reads", "commits"):
            assert finished(task.enqueue(how)).status == "SUCCESSFUL"
    until(lambda: "call commit() after set_autocommit(False)" in pool.log())


def test_so_does_a_plain_task(project: Project) -> None:
    project.work("shop.plain:app")
    app = ringway.Tasks(f"{project.prefix}default", project.address)
    with pytest.raises(ringway.JobFailed, match="changes are rolled back"):
        app.task(name="forgets_to_commit")(lambda: None).put().result(PATIENCE)
