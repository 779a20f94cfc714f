"""Each job starts with an empty context, as a new thread does."""

from __future__ import annotations

import asyncio
import threading
from contextvars import Context, ContextVar

import pytest
from operating import client_fixture  # noqa: F401
from pools import PATIENCE, Pool, pool_fixture  # noqa: F401

import ringway

session = ContextVar[str]("session", default="none")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_loop", [False, True])
def test_a_job_of_work(address: str, name: str, is_async: bool, has_loop: bool) -> None:
    found, stop = [], threading.Event()

    def handle(job: ringway.Job) -> None:
        found.append(session.get())
        session.set("of a job")
        if len(found) == 2:
            stop.set()

    async def handle_async(job: ringway.Job) -> None:
        handle(job)

    async def work_in_loop() -> None:
        async with ringway.aio.connect(address) as client:
            await (await client.open(name)).work(handle_async if is_async else handle, stop=stop)

    def work() -> None:
        session.set("of the program")
        with ringway.connect(address) as client:
            queue = client.declare(name)
            queue.put_many(["one", "two"])
            if has_loop:
                return asyncio.run(work_in_loop())
            queue.work(handle_async if is_async else handle, stop=stop)

    Context().run(work)
    assert found == ["none", "none"]


LEAVES_STATE = """
import contextvars
session = contextvars.ContextVar("session", default="none")
session.set("of the import")
{}def handle(job):
    found = session.get()
    session.set("of a job")
    return found
"""


@pytest.mark.parametrize("kind", ["", "async "])
def test_a_job_of_a_worker_process(pool: Pool, kind: str) -> None:
    pool.start(LEAVES_STATE.format(kind))
    results = [pool.queue.request("", timeout=PATIENCE) for _ in range(2)]
    assert results == [b"none", b"none"]
