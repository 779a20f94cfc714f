"""Fixtures: the application ``shop`` in this process and in real pools, with a real database."""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any, TypeAlias

import django
import pytest
from django.conf import settings
from django.db import connections
from django.tasks import TaskResult
from django.test import override_settings
from pools import PACKAGE, PATIENCE, Pool
from postgres import Postgres
from server import serving, until

import ringway

Result: TypeAlias = "TaskResult[..., Any]"
_prefixes = (f"test-{number}-" for number in count())


class Project:
    """The settings of one test, with queues of its own."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.prefix, self.address = next(_prefixes), os.environ["SHOP_SERVER"]
        self.client = stack.enter_context(ringway.connect(self.address))
        self._stack, self._folder = stack, folder
        self.configure(prefix=self.prefix)
        self.client.declare(f"{self.prefix}default")

    def configure(self, queues: list[str] | None = None, **options: Any) -> None:
        """Changes the backend in this process."""
        old: Any = settings.TASKS["default"]
        new = {"OPTIONS": old["OPTIONS"] | options} | ({} if queues is None else {"QUEUES": queues})
        self._stack.enter_context(override_settings(TASKS={**settings.TASKS, "default": old | new}))

    def work(
        self, function: str = "ringway.django:worker", workers: int = 1, **variables: str
    ) -> Pool:
        """Starts a pool for the queue ``default``."""
        name = f"{self.prefix}default"
        pool = Pool(self.client, self.address, name, self._folder, function, has_retries=True)
        pool.queue.alter(backoff=0.01)
        path = f"{PACKAGE}:{Path(__file__).parent}"
        variables |= {"PYTHONPATH": path, "SHOP_PREFIX": self.prefix}
        pool.start(None, "--deliveries-max=1", workers=workers, **variables)
        self._stack.callback(lambda: print(pool.log()))
        self._stack.callback(pool.stop)
        return pool


def reach(result: Result, is_reached: Callable[[Result], object]) -> Result:
    """Refreshes a result until a condition holds."""

    def look() -> object:
        result.refresh()
        return is_reached(result)

    until(look, PATIENCE, lambda: repr(result))
    return result


def finished(result: Result) -> Result:
    return reach(result, lambda it: it.is_finished)


@pytest.fixture(name="database", scope="session")
def set_up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    """Starts the database and the server, and sets Django up."""
    with (
        tempfile.TemporaryDirectory() as folder,
        serving(tmp_path_factory.mktemp("server")) as address,
    ):
        database = Postgres(folder)
        os.environ.update(SHOP_DATABASE=folder, SHOP_SERVER=address, SHOP_PREFIX="")
        os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
        django.setup()
        try:
            database.start()
            yield database
        finally:
            database.stop(signal.SIGQUIT)


@pytest.fixture
def project(database: Postgres, tmp_path: Path) -> Iterator[Project]:
    from ringway.tasks.app import apps

    with ExitStack() as stack:
        yield Project(stack, tmp_path)
    connections.close_all()
    for app in list(apps):
        app.close()


@pytest.fixture
def shop(project: Project) -> Any:
    """The module with the tasks, which needs the settings."""
    from shop import tasks

    return tasks
