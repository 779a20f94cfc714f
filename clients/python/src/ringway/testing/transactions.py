"""Stands in for the commits that Django's ``TestCase`` never makes.

Its own atomic blocks count as no transaction, and the outermost block within them as one.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from ringway.core.commits import LatePut, is_only_in_test
from ringway.testing.threads import outside_of_loop
from ringway.worker.databases import DJANGO

log = logging.getLogger("ringway")


class Commits:
    """Stores the jobs of transactions that have ended without a rollback."""

    def __init__(self) -> None:
        self._puts: WeakKeyDictionary[LatePut, Any] = WeakKeyDictionary()
        """The puts that wait, with their database. A rollback drops them."""

    def note(self, database: Any) -> None:
        """Notes the latest put, and stores its job at once if only the test has a transaction."""
        if getattr(database.atomic_blocks[0], "_from_testcase", False):
            self._puts[database.run_on_commit[-1][1]] = database
            self.catch_up()

    def catch_up(self) -> None:
        """Django reports the end of no inner block, so the pool calls this whenever it is used."""
        due = [(put, it) for put, it in self._puts.items() if is_only_in_test(it)]
        for put, _ in due:
            del self._puts[put]
        for put, database in due:
            if any(call is put for _, call, _ in reversed(database.run_on_commit)):
                outside_of_loop(put)


@contextmanager
def committing() -> Iterator[None]:
    """Calls the callbacks that a task leaves with ``transaction.on_commit``, as a worker would."""
    is_set_up = DJANGO in sys.modules and sys.modules["django.conf"].settings.configured
    databases = sys.modules[DJANGO].connections.all(initialized_only=True) if is_set_up else ()
    starts = {it: len(it.run_on_commit) for it in databases if is_only_in_test(it)}
    try:
        yield
    finally:
        for database, start in starts.items():
            while is_only_in_test(database) and len(database.run_on_commit) > start:
                _, call, is_robust = database.run_on_commit.pop(start)
                try:
                    call()
                except Exception:
                    if not is_robust:
                        del database.run_on_commit[start:]
                        raise
                    log.exception("a callback of on_commit() failed")
