from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.dispatch import receiver
from django.tasks import TaskContext, TaskResult, task
from django.tasks.signals import task_finished, task_started
from django.utils import timezone, translation

import ringway
from ringway.django import on_failure, retries, timeout

turns = count()
signals: list[list[Any]] = []
gathered: list[int] = []


@dataclass
class Price:
    amount: Decimal


def ask(question: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(question)
        return cursor.fetchall()[0][0]


@receiver([task_started, task_finished])
def note(sender: type, task_result: TaskResult[..., Any], **_: object) -> None:
    if task_result.kwargs.get("noted"):
        ask("select 1")  # a receiver may make queries, also for an async task
        signals.append([sender.__name__, task_result.status.value, len(task_result.errors)])


@task
def noted() -> list[list[Any]]:
    found, signals[:] = signals[:], []
    return found


@task
def echo(value: Any = None, noted: bool = False) -> Any:
    return value


@task
async def awaits(value: Any, noted: bool = False) -> Any:
    await asyncio.sleep(0)
    return 1 / value


@task
def turn() -> int:
    return next(turns)


@task(takes_context=True)
@retries(2)
def fails(context: TaskContext[..., Any], times: int, noted: bool = False) -> list[Any]:
    if context.attempt <= times:
        raise LookupError(f"attempt {context.attempt}")
    return [context.attempt, context.task_result.id, len(context.task_result.errors)]


@task
def misbehaves(how: str) -> object:
    if how == "crash":
        os._exit(3)
    while how == "hang":
        time.sleep(0.01)
    if how == "reject":
        raise ringway.Reject("no such customer")
    return "x" * 70_000 if how == "large" else {how}


@task(backend="immediate")
def elsewhere() -> int:
    return os.getpid()


def undeclared() -> None:
    raise AssertionError("a payload has called a function that is no task")


@task
def session() -> list[int]:
    return [os.getpid(), ask("select pg_backend_pid()")]


@task
def leaves_a_block(in_generator: bool) -> None:
    def rows() -> Iterator[Any]:
        with transaction.atomic():
            yield ask("select 1")

    generator = rows()
    next(generator) if in_generator else transaction.atomic().__enter__()
    raise LookupError("within the block")


@task
def forgets_to_commit(how: str) -> None:
    transaction.atomic().__enter__() if how == "atomic" else transaction.set_autocommit(False)
    ask("select 1" if how == "reads" else "select lo_create(0)")
    if how == "commits":
        transaction.commit()
        ask("select 1")


@task
async def async_forgets_to_commit(how: str) -> None:
    await sync_to_async(forgets_to_commit.func)(how)


@task
def parent() -> None:
    with transaction.atomic():
        echo.enqueue("child")
        transaction.on_commit(lambda: echo.enqueue("by hand"))


@task
def locale() -> list[str | None]:
    found = [translation.get_language(), timezone.get_current_timezone_name()]
    translation.activate("de")
    timezone.activate("UTC" if found[1] != "UTC" else "Asia/Tokyo")
    return found


@task
def meets() -> list[int]:
    """Returns when two workers run it."""
    Path(f"met-{os.getpid()}").touch()
    while len(list(Path().glob("met-*"))) < 2:
        time.sleep(0.01)
    return session.call()


@task
async def async_session() -> list[int]:
    return [os.getpid(), await sync_to_async(ask)("select pg_backend_pid()")]


@task
def doubles(price: Price) -> Decimal:
    return price.amount * 2


@task
async def gathers(count: int) -> int:
    """Returns its connection when so many jobs run at once."""
    gathered.append(await sync_to_async(ask)("select pg_backend_pid()"))
    own = gathered[-1]
    while len(gathered) < count:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return own


@task
async def outlasts(name: str) -> None:
    try:
        Path(f"begun-{name}").touch()  # noqa: ASYNC240
        await asyncio.Event().wait()
    finally:
        Path(f"told-{name}").touch()  # noqa: ASYNC240


@task
@retries(1)
async def outlasts_and_retries(name: str) -> None:
    await outlasts.func(name)


@task
def mourns(failed: dict[str, Any]) -> None:
    Path(f"mourned-{failed['id']}").touch()


@task
@timeout(0.05)
@on_failure(mourns)
async def hangs_too_long() -> None:
    await asyncio.Event().wait()


@receiver(task_finished)
def note_end(task_result: TaskResult[..., Any], **_: object) -> None:
    if task_result.task.name.startswith("outlasts"):
        Path(f"{task_result.status.value}-{task_result.args[0]}").touch()


if os.environ.get("SHOP_QUERIES_AT_IMPORT"):
    ask("select 1")
