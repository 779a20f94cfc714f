"""Context managers around tasks. Both kinds of hooks work around both kinds of tasks.

A task keeps its thread: a plain function runs in the main thread, where a cancellation reaches it,
and an async one in the event loop. asyncio is imported only for async code.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from contextvars import Context, ContextVar, copy_context
from typing import TYPE_CHECKING, Any

from ringway.core.job import Job

if TYPE_CHECKING:
    from asyncio import Future, Task

Hook = Callable[
    [Job],
    AbstractContextManager[Any]
    | AbstractAsyncContextManager[Any]
    | Iterator[Any]
    | AsyncIterator[Any],
]
Opener = Callable[[Job], Any]
"""A hook that returns a context manager."""


def _finish_in_worker(awaitable: Awaitable[Any]) -> Any:
    import asyncio

    from ringway.worker.loop import current_loop

    asyncio.set_event_loop(loop := current_loop())
    return loop.run_until_complete(awaitable)


finisher: ContextVar[Callable[[Awaitable[Any]], Any]] = ContextVar(
    "finisher", default=_finish_in_worker
)
"""Runs the event loop of the jobs until it has the result of an awaitable."""


def opener(hook: Any) -> Opener:
    """Makes a context manager of a hook that is a generator."""
    if inspect.isgeneratorfunction(hook):
        return contextmanager(hook)
    if inspect.isasyncgenfunction(hook):
        return asynccontextmanager(hook)
    if not callable(hook) or inspect.iscoroutinefunction(hook):
        raise TypeError(f"{hook!r} is no hook: it must yield once, or return a context manager")
    opens: Opener = hook
    return opens


def call(hooks: Sequence[Opener], job: Job, work: Callable[[], Any]) -> Any:
    """Calls a plain function within the hooks. Returns None if a hook suppresses its exception."""
    with ExitStack() as stack:
        for hook in hooks:
            opened = hook(job)
            stack.enter_context(opened if hasattr(opened, "__enter__") else _Held(opened))
        result = work()
        # A decorator can hide that its function is async.
        return finisher.get()(result) if inspect.isawaitable(result) else result
    return None


async def call_async(hooks: Sequence[Opener], job: Job, work: Callable[[], Any]) -> Any:
    """Like :func:`call`, for an async function."""
    async with AsyncExitStack() as stack:
        for hook in hooks:
            if hasattr(opened := hook(job), "__aenter__"):
                await stack.enter_async_context(opened)
            else:
                stack.enter_context(opened)
        return await work()
    return None


class _Held:
    """An async context manager around plain code.

    One asyncio task enters and leaves it, and waits in between, since cancel scopes and context
    variables belong to a task. The plain code gets the variables that the manager has set.
    """

    _holder: Task[bool]
    _outcome: Future[BaseException | None]

    def __init__(self, manager: Any) -> None:
        if not hasattr(manager, "__aenter__"):
            raise TypeError(f"a hook has returned {manager!r}, which is no context manager")
        self._manager = manager

    def __enter__(self) -> None:
        outer, inner = copy_context(), finisher.get()(self._enter(copy_context()))
        changed = (it for it in inner if it not in outer or outer[it] is not inner[it])
        self._tokens = [variable.set(inner[variable]) for variable in changed]

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        for token in self._tokens:
            token.var.reset(token)
        return bool(finisher.get()(self._leave(error)))

    async def _enter(self, context: Context) -> Context:
        import asyncio

        loop = asyncio.get_running_loop()
        entered: Future[Context] = loop.create_future()
        self._outcome = loop.create_future()
        self._holder = context.run(loop.create_task, self._hold(entered))
        either: list[Future[Any]] = [entered, self._holder]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not entered.done():
            await self._holder  # raises the exception of the hook
        return entered.result()

    async def _hold(self, entered: Future[Context]) -> bool:
        await self._manager.__aenter__()
        entered.set_result(copy_context())
        try:
            error = await self._outcome
        except BaseException as cancelled:  # by a timeout of the hook
            error = cancelled
        details = (type(error), error, error.__traceback__) if error else (None, None, None)
        return bool(await self._manager.__aexit__(*details))

    async def _leave(self, error: BaseException | None) -> bool:
        if not self._outcome.done():
            self._outcome.set_result(error)
        return await self._holder
