"""Treats the database connections of Django around a job as Django does around a web request.

This belongs to the worker and not to tasks: it serves any function of a pool, and a unit test keeps
its transaction. Nothing happens unless the program has imported Django.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from ringway.worker import streams

DJANGO = "django.db"

Finish = Callable[[Any], Any] | None
"""Runs an awaitable in the event loop of the worker. None if the job has only this thread."""


def before_job(finish: Finish) -> None:
    """Drops the connections that are too old, or that have broken while the worker was idle."""
    _in_each_thread(_prepare, finish)


def after_job(finish: Finish) -> Exception | None:
    """Closes connections, or returns them to their pool, as ``CONN_MAX_AGE`` says. Returns the
    error for a job that has left changes uncommitted."""
    errors: list[Exception] = []

    def release(connection: Any) -> None:
        _note_uncommitted(errors, connection)
        connection.close_if_unusable_or_obsolete()

    _in_each_thread(release, finish)
    return errors[0] if errors else None


def within_job(work: Callable[[], Any]) -> Any:
    """Calls a function as one job of this thread, while other threads run other jobs."""
    before_job(None)
    try:
        result = work()
    finally:
        uncommitted = after_job(None)
    if uncommitted:
        raise uncommitted
    return result


async def within_async_job(work: Callable[[], Awaitable[Any]]) -> Any:
    """Gives the queries of an async job a thread of their own, as Django does for a request."""
    asgiref = sys.modules["asgiref.sync"]
    uncommitted = None
    async with asgiref.ThreadSensitiveContext() as context:
        try:
            result = await work()
        finally:
            threads = getattr(asgiref.SyncToAsync, "context_to_thread_executor", [context])
            if context in threads:  # a job without queries needs no thread
                uncommitted = await asgiref.sync_to_async(close_thread)()
    if uncommitted:
        raise uncommitted
    return result


def close_thread() -> Exception | None:
    """Like :func:`after_job`, for a thread that ends. Other threads still need the pools."""
    uncommitted = after_job(None)
    _for_each_connection(lambda connection: connection.close())
    return uncommitted


def require_commit() -> None:
    """Raises if this thread has left changes uncommitted, so that its job does not succeed."""
    errors: list[Exception] = []
    _for_each_connection(partial(_note_uncommitted, errors))
    if errors:
        raise errors[0]


def disconnect() -> None:
    """Closes all connections and their pools, which neither forks nor the end can handle."""
    _for_each_connection(_close)


def _prepare(connection: Any) -> None:
    if connection.in_atomic_block:
        gc.collect()  # ends a generator that an earlier job has left within its block
    if connection.in_atomic_block:
        streams.log("an earlier job has left an atomic block open, which is rolled back\n")
        connection.close()
        connections = sys.modules[DJANGO].connections
        connections[connection.alias] = connections.create_connection(connection.alias)
        return
    connection.queries_log.clear()
    connection.close_if_unusable_or_obsolete()
    # A user can repeat a failed request, but a job may have only one attempt.
    is_unchecked = connection.connection is not None and not connection.health_check_enabled
    if is_unchecked and not connection.is_usable():
        connection.close()


def _note_uncommitted(errors: list[Exception], connection: Any) -> None:
    is_manual = connection.settings_dict["AUTOCOMMIT"] and not connection.autocommit
    is_open = connection.connection is not None and (connection.in_atomic_block or is_manual)
    if not is_open or not _has_changes(connection):
        return
    remedy = "leave each atomic block"
    if not connection.in_atomic_block:
        remedy = "call commit() after set_autocommit(False)"
        connection.close()  # the receivers of task_finished need a connection that commits
    errors.append(
        RuntimeError(
            f"the job has left a transaction of the database {connection.alias!r} open, so its"
            f" changes are rolled back: {remedy}"
        )
    )


def _has_changes(connection: Any) -> bool:
    """Whether the open transaction may have written. A job that has only read loses no work."""
    if connection.in_atomic_block and connection.run_on_commit:
        return True
    if connection.vendor == "postgresql":
        try:
            with connection.cursor() as cursor:
                cursor.execute("select txid_current_if_assigned()")
                return cursor.fetchone()[0] is not None
        except Exception:  # the transaction has failed, or its connection has
            return True
    if connection.vendor == "sqlite":
        return bool(connection.connection.in_transaction)
    # Django sets this flag in commit().
    return connection.in_atomic_block or not connection.run_commit_hooks_on_set_autocommit_on


def _close(connection: Any) -> None:
    connection.close()
    if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
        connection.close_pool()


def _in_each_thread(action: Callable[[Any], None], finish: Finish) -> None:
    """Connections belong to threads, and async code makes its queries in a thread of asgiref."""
    _for_each_connection(action)
    asgiref = sys.modules.get("asgiref.sync")
    if finish and asgiref and getattr(asgiref.SyncToAsync.single_thread_executor, "_threads", True):
        finish(asgiref.sync_to_async(_for_each_connection)(action))


def _for_each_connection(action: Callable[[Any], None]) -> None:
    if DJANGO not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return
    for connection in sys.modules[DJANGO].connections.all(initialized_only=True):
        try:
            action(connection)
        except Exception as error:  # the outcome of the job stands
            streams.log(f"the connection to the database {connection.alias} failed: {error}\n")
