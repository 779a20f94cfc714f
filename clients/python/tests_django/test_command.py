"""``manage.py ringway_work``, which runs tasks within its own process."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pools import PACKAGE, PATIENCE
from project import Project, finished
from server import until

SETTINGS = 'from shop.settings import *\nINSTALLED_APPS += ["ringway.django"]\n'


@contextmanager
def working(project: Project, folder: Path, *flags: str) -> Iterator[subprocess.Popen[str]]:
    (folder / "installed.py").write_text(SETTINGS)
    path = f"{PACKAGE}:{Path(__file__).parent}:{folder}"
    environment = {**os.environ, "PYTHONPATH": path, "SHOP_PREFIX": project.prefix}
    command = [sys.executable, "-m", "django", "ringway_work", "--settings=installed", *flags]
    with subprocess.Popen(command, cwd=folder, env=environment, text=True) as worker:
        try:
            yield worker
        finally:
            worker.kill()


def test_plain_and_async_tasks(project: Project, shop: Any, tmp_path: Path) -> None:
    queue = project.client.open(f"{project.prefix}default")
    queue.alter(backoff=0.01)
    with working(project, tmp_path, "--concurrency=3") as worker:
        assert finished(shop.session.enqueue()).return_value[0] == worker.pid
        assert finished(shop.fails.enqueue(2)).return_value[0] == 3
        assert finished(shop.awaits.enqueue(4, noted=True)).return_value == 0.25
        together = [shop.gathers.enqueue(3) for _ in range(3)]
        assert len({finished(it).return_value for it in together}) == 3
        for task in shop.forgets_to_commit, shop.async_forgets_to_commit:
            assert "left a transaction" in finished(task.enqueue("atomic")).errors[0].traceback
        flow = project.client.flow(queue.name)
        flow.define(f'[a]\nqueue = "{queue.name}"\ntask = "shop.tasks.doubles"')
        assert flow.start('{"amount": "9.90"}').wait(PATIENCE).result == b'"19.80"'


def test_a_task_learns_of_the_end_of_a_drain(project: Project, shop: Any, tmp_path: Path) -> None:
    results = shop.outlasts.enqueue("last"), shop.outlasts_and_retries.enqueue("first")
    with working(project, tmp_path, "--concurrency=2", "--drain=50ms") as worker:
        until(lambda: len(list(tmp_path.glob("begun-*"))) == 2, PATIENCE)
        worker.terminate()
        assert worker.wait(PATIENCE) == 0
    ends = sorted(path.name for path in tmp_path.glob("[tF]*-*"))
    assert ends == ["FAILED-last", "told-first", "told-last"]
    assert [it.task.get_result(it.id).status for it in results] == ["FAILED", "READY"]


def test_a_wrong_queue_or_backend(project: Project, tmp_path: Path) -> None:
    for flag in ("unknown", "--backend=immediate"):
        with working(project, tmp_path, flag) as worker:
            assert worker.wait(PATIENCE) == 1


def test_a_time_limit_and_a_handler(project: Project, shop: Any, tmp_path: Path) -> None:
    with working(project, tmp_path):
        result = shop.hangs_too_long.enqueue()
        until((tmp_path / f"mourned-{result.id}").exists, PATIENCE)
        queue = project.client.open(f"{project.prefix}default")
        queue.put('{"task": "shop.tasks.hangs_too_long"}', id="plain")
        until((tmp_path / "mourned-plain").exists, PATIENCE)
    assert "took longer" in finished(result).errors[0].traceback
