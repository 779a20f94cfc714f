"""The tasks, hooks and types of ``task_cases.txt``. A real pool imports this module too."""

from __future__ import annotations

import asyncio
import builtins
import enum
import os
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from itertools import count
from types import SimpleNamespace
from typing import Any, NamedTuple

import ringway


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Level(enum.IntEnum):
    LOW = 1


class Point(NamedTuple):
    x: Decimal
    y: int = 0


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    size: Size
    tags: tuple[str, ...] = ()


@dataclass
class Order:
    lines: list[Line]
    due: date | None = None
    total: Decimal = field(init=False)

    def __post_init__(self) -> None:
        self.total = sum((line.price for line in self.lines), Decimal())
        self.count = len(self.lines)


session: ContextVar[str] = ContextVar("session", default="none")
user: ContextVar[str] = ContextVar("user", default="none")
turns = count()
events: list[str] = []


def add_tasks(app: ringway.Tasks) -> None:
    @app.task
    def echo(*args: Any, **kwargs: Any) -> Any:
        return args[0] if args else kwargs

    @app.task
    def shown(value: Any) -> str:
        return repr(value)

    @app.task
    def turn(failures: int = 0) -> int:
        if ringway.current_job().deliveries <= failures:
            raise ringway.Retry("not yet", delay=0.01)
        return next(turns)

    def fail(times: int, delay: Any = None, text: str = "no paper") -> int:
        if (attempt := ringway.current_job().deliveries) <= times:
            raise ValueError(text) if delay is None else ringway.Retry(text, delay)
        return attempt

    app.task(name="fails")(fail)
    app.task(name="fails_thrice", retries=2)(fail)
    app.task(name="fails_often", retries=25)(fail)

    @app.task(retries=5)
    async def rejects() -> None:
        raise ringway.Reject("no such customer")

    @app.task(retries=0)
    def postpones(name: str) -> int:
        if name not in events:
            events.append(name)
            raise ringway.Postpone("1h")
        return ringway.current_job().deliveries

    @app.task(retries=0)
    def reports(text: Any, size: int = 0) -> object:
        ringway.current_job().progress(text)
        return "x" * size if size >= 0 else object()

    @app.task(retries=0)
    def raises(kind: str) -> None:
        raise getattr(builtins, kind)("stop")

    @app.task(retries=0)
    async def raises_later(kind: str) -> None:
        raises(kind)

    @app.task
    def parent(id: str) -> bool:
        return echo.options(id=id).put(1).duplicate

    def inside(error: str = "") -> list[object]:
        events.append("task")
        if error:
            raise KeyError(error)
        return [session.get(), user.get()]

    @app.task(retries=0)
    def plain(error: str = "") -> list[object]:
        assert threading.current_thread() is threading.main_thread()
        return inside(error)

    @app.task(retries=0)
    async def awaits(error: str = "") -> list[object]:
        await asyncio.sleep(0)
        return inside(error)

    @app.task
    def seen() -> list[str]:
        found, events[:] = events[:], []
        return found


def add_hooks(app: ringway.Tasks) -> None:
    """They act on the jobs of the tenants ``hooked`` and ``barred``."""

    @contextmanager
    def around(job: ringway.Job, variable: ContextVar[str]) -> Iterator[None]:
        if job.tenant != "hooked":
            yield
            return
        events.append(f"open {variable.name}")
        token = variable.set(f"{variable.name} of {job.tenant}")
        try:
            yield
        except KeyError as error:
            events.append(f"{variable.name} sees {error}")
            raise
        finally:
            variable.reset(token)
            events.append(f"close {variable.name}")

    app.around(lambda job: around(job, session))

    @app.around
    async def log_in(job: ringway.Job) -> AsyncIterator[None]:
        await asyncio.sleep(0)
        if job.tenant == "barred":
            raise ringway.Reject("the tenant is barred")
        with around(job, user):
            yield


def make(queue: str, address: str | None = None) -> SimpleNamespace:
    app = ringway.Tasks(queue, address)
    add_tasks(app)
    add_hooks(app)
    return SimpleNamespace(app=app, **app.tasks)


if "SHOP_QUEUE" in os.environ:
    app = make(os.environ["SHOP_QUEUE"]).app
