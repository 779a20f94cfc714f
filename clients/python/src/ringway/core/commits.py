"""Puts that wait for the commit of a transaction.

Django calls no further callback of a commit after one has raised. So a put that fails keeps its
error, and the last put of the transaction raises it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from importlib import import_module
from itertools import count
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ringway.errors import (
    ConnectFailed,
    DeadlineExceeded,
    Fate,
    InvalidArgument,
    NoSuchJob,
    RingwayError,
)

if TYPE_CHECKING:
    from ringway.tasks.app import Tasks
    from ringway.tasks.putting import NewJob

OnCommit = bool | str | Callable[[Callable[[], None]], object] | None
"""Whether a put waits for a commit: of Django's default database, of Django's database with this
alias, or of any transaction for which this function registers a callback. With None it waits if
any database of Django has an open transaction."""

stand_ins: list[Callable[[Any], None]] = []
"""The last of these gets the database of each put that waits, to stand in for the commit that the
transaction of a unit test never has."""


def put_after_commit(
    on_commit: OnCommit, app: Tasks, jobs: Iterable[NewJob], store: Callable[[], None]
) -> None:
    """Calls ``store`` when the current transaction is committed, or at once if there is none.

    A job that would be refused raises here, so that its transaction is rolled back.
    """
    if callable(on_commit):
        _check(app, jobs)
        on_commit(store)
        return
    database = None
    if on_commit is None:
        database = next(iter(_in_transactions()), None)
    elif on_commit:
        database = _database(on_commit)
    # Without a connection Django would connect first, and so fail while the database is down.
    if database is None or (database.connection is None and not database.in_atomic_block):
        store()
    elif not database.in_atomic_block:
        database.on_commit(store)
    else:
        _check(app, jobs := list(jobs))
        earlier = (it for _, it, _ in reversed(database.run_on_commit) if isinstance(it, LatePut))
        commit = next((it.commit for it in earlier), None) or _Commit()
        database.on_commit(LatePut(commit, app, [job.id for job in jobs], store))
        if stand_ins:
            stand_ins[-1](database)


def refuse_uncommitted(id: str) -> None:
    """Raises for a job whose put waits for this thread's transaction. A wait would never end, or
    find an earlier job with the id."""
    for database in _in_transactions():
        puts = (it for _, it, _ in database.run_on_commit if isinstance(it, LatePut))
        if any(put.waits_with(id) for put in puts):
            raise NoSuchJob(
                f"the job {id!r} is put when its transaction commits: ask for it after the"
                " transaction, or put it with on_commit=False"
            )


def refuse_call(on_commit: OnCommit) -> None:
    """Raises if a put would wait for a commit, since its caller could never get the result."""
    aliases = [database.alias for database in _in_transactions()]
    wanted = "default" if on_commit is True else on_commit
    if callable(on_commit) or (aliases and on_commit is None) or wanted in aliases:
        raise InvalidArgument(
            "the job would not see the changes of the open transaction: call the task after the"
            " commit, or with on_commit=False"
        )


def is_only_in_test(database: Any) -> bool:
    """Whether its only transaction is that of a ``TestCase``, which never commits."""
    blocks = getattr(database, "atomic_blocks", ())
    is_of_test = all(getattr(block, "_from_testcase", False) for block in blocks)
    return bool(blocks) and is_of_test and not database.needs_rollback


def _in_transactions() -> list[Any]:
    """Django's databases with an atomic block in this thread, the default one first."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return []
    used = connections.all(initialized_only=True)
    found = (it for it in used if it.in_atomic_block and not is_only_in_test(it))
    return sorted(found, key=lambda it: it.alias != "default")


def _check(app: Tasks, jobs: Iterable[NewJob]) -> None:
    outlet = app.outlet()
    for job in jobs:
        outlet.check(job)


def _database(on_commit: bool | str) -> Any:
    try:
        transaction = import_module("django.db.transaction")
    except ImportError:
        raise InvalidArgument(
            "on_commit needs Django, or must be a function that registers a callback"
        ) from None
    return transaction.get_connection(None if on_commit is True else on_commit)


class _Commit:
    """The puts of one transaction."""

    def __init__(self) -> None:
        self.numbers = count()
        self.waiting: WeakValueDictionary[int, LatePut] = WeakValueDictionary()
        """Django reports no rollback to a savepoint, but it drops the callbacks."""
        self.errors: list[tuple[str, Exception]] = []
        """With the id of their job."""
        self.outages: dict[Tasks, RingwayError] = {}
        """The queues whose server has stayed away for a whole timeout."""

    def report(self) -> None:
        """Raises the first error, which names all jobs that were not stored."""
        errors, self.errors, self.outages = self.errors, [], {}
        unstored = [(id, it) for id, it in errors if isinstance(it, RingwayError)]
        if unstored:
            unstored[0][1].unstored = dict(unstored)
        raise (unstored or errors)[0][1]


class LatePut:
    """The callback for the jobs of one put. Only its first call has an effect."""

    def __init__(
        self, commit: _Commit, app: Tasks, ids: list[str], store: Callable[[], None]
    ) -> None:
        self.commit, self._app, self._ids, self._store = commit, app, ids, store
        self._number = next(commit.numbers)
        commit.waiting[self._number] = self

    def __call__(self) -> None:
        """Stores the job. The last put of a transaction raises the errors of all."""
        commit = self.commit
        if commit.waiting.pop(self._number, None) is None:
            return
        try:
            self._attempt()
        except Exception as error:
            import logging  # each worker imports this module, and most need no logging

            # This is the only report if a callback of the application raises before the last put.
            log = logging.getLogger("ringway")
            failed = getattr(error, "unstored", None) or dict.fromkeys(self._ids, error)
            log.error(
                "the put of the job %s failed after the commit: %s", next(iter(failed)), error
            )
            commit.errors += failed.items()
        if commit.errors and not any(number > self._number for number in commit.waiting):
            commit.report()

    def waits_with(self, id: str) -> bool:
        """Whether it has yet to store a job with this id."""
        return id in self._ids and self._number in self.commit.waiting

    def _attempt(self) -> None:
        if outage := self.commit.outages.get(self._app):  # each job would wait for as long again
            skipped = type(outage)(outage.args[0], Fate.NOT_SENT)
            skipped.job_id = self._ids[0]
            raise skipped
        try:
            self._store()
        except (ConnectFailed, DeadlineExceeded) as error:
            self.commit.outages[self._app] = error
            raise
