"""The event loops that a pool starts itself, which outlast jobs that hang."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from ringway.pool.settings import CANCEL_GRACE_SECONDS


def new_loop() -> asyncio.AbstractEventLoop:
    """A loop for jobs."""
    loop = asyncio.new_event_loop()
    with suppress(RuntimeError):  # Python loads no executor after the end of the main thread
        from ringway.pool.executor import Threads

        loop.set_default_executor(Threads())
    return loop


def run(work: Coroutine[Any, Any, None]) -> None:
    """Like ``asyncio.run``."""
    if asyncio._get_running_loop():
        work.close()
        raise RuntimeError("an event loop is running: write `await app.awork()`")
    asyncio.set_event_loop(loop := new_loop())
    main = loop.create_task(work)
    try:
        loop.run_until_complete(main)
    except KeyboardInterrupt:
        main.cancel()  # that drains the pool
        loop.run_until_complete(asyncio.wait([main]))
        raise
    finally:
        close(loop)
        asyncio.set_event_loop(None)


def close(loop: asyncio.AbstractEventLoop) -> None:
    """Cancels the tasks of a loop, and gives them a few seconds."""
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=CANCEL_GRACE_SECONDS))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
