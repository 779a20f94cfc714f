"""An idle connection that the engine has lent to the threads of a blocking client.

Waking the engine's thread and being woken by it costs more than the rest of a put. With a loan, the
caller writes its put and reads the reply itself. It handles only a complete, successful reply. In
every other case the engine recalls the loan and continues the put where it is, so that refusals,
repeats and deadlines have one owner.

A signal handler can interrupt the caller between any two lines, and raise, block or use the client.
Therefore the caller holds no lock and changes no state of the engine. It only keeps a journal.
"""

from __future__ import annotations

import os
import select
import weakref
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from time import monotonic, sleep
from typing import Any

from ringway.core.codes import REPLY, Kind
from ringway.core.deadline import Deadline
from ringway.core.frames import HEADER
from ringway.core.replies import PLACED, Placed, placed_as_one
from ringway.core.requests import Request
from ringway.core.ticket import Sleeper, Ticket
from ringway.reactor.threads import lock_across_threads

LOAN_SECONDS = 0.1
"""How long a loan may be unused, and how long a caller waits for a reply by itself."""
LONE_PUTS = 8
"""Consecutive puts on an otherwise idle connection after which a loan is worth its cost."""
FRESH_SECONDS = 0.0002
"""For so long after the start of an answered put, the connection is not checked for its end."""
READ_BYTES = HEADER.size + PLACED.size
"""The reply to a put with one run. The engine reads the rest of a longer one."""
RECALL_MILLISECONDS = 2000
"""How long a recall waits for a caller's system call, which never blocks."""
_PUT = int(Kind.PUT)
_BEGUN, _ENDED = "begun", "ended"
_BEFORE, _AFTER = (_BEGUN,), (_ENDED,)


class Exchange:
    """A put on a lent connection: ``like`` with another body. No deadline means the default."""

    is_in_doubt = False
    """Whether the loan has ended during a system call, so that the connection is unusable."""

    def __init__(self, like: Request[Placed], body: bytes, deadline: Deadline | None) -> None:
        self.like = like
        self.body = body
        self.deadline = deadline
        self.began = monotonic()
        self.journal: list[Any] = []
        """The results of its system calls, each between the marks ``_BEGUN`` and ``_ENDED``."""

    @property
    def waiter(self) -> Sleeper:
        """Gets the result if the engine has to continue. Either thread may be the first to ask."""
        waiter: Sleeper = vars(self).setdefault("made", Sleeper(lock_across_threads()))
        return waiter

    def ticket(self, timeout: float) -> Ticket:
        """The put as the engine continues it. ``timeout`` is the default of the client."""
        wait = self.like.wait
        end = self.deadline.end(wait) if self.deadline else self.began + timeout + wait
        return Ticket(replace(self.like, body=self.body), self.waiter, end)

    def sent_bytes(self) -> int:
        """How much of the request was written."""
        return sum(entry for entry in self.journal if isinstance(entry, int))

    def received(self) -> bytes:
        """The data that was read."""
        return b"".join(entry for entry in self.journal if isinstance(entry, bytes))


class Loan:
    """Carries one put at a time, each with the request number ``number``.

    The engine creates and ends it. Any thread may call :meth:`put`.
    """

    def __init__(self, socket: int, number: int, timeout: float) -> None:
        self.used = monotonic() - FRESH_SECONDS
        """When the last answered put began."""
        self._number = number
        self._wait_ms = min(timeout, LOAN_SECONDS) * 1000
        self._success = HEADER.pack(PLACED.size, _PUT | REPLY, 0, 0, 0, number)
        self._recalled, self._recall = os.pipe()
        try:
            self._sockets = [os.dup(socket)]
            """Empty once the loan has ended."""
        except OSError:
            _close(self._recalled, self._recall)
            raise
        self._slot: dict[None, Exchange] = {}
        """The put in progress. The thread that removes it is responsible for its result."""
        self._readable = select.poll()
        self._readable.register(self._sockets[0], select.POLLIN)
        self._readable.register(self._recalled, select.POLLIN)

    def is_free(self) -> bool:
        """Whether it has not ended, and no put is in progress."""
        return bool(self._sockets) and not self._slot

    def put(self, exchange: Exchange) -> Placed | None:
        """Sends a put and returns its result, or None if the engine has to send or continue it."""
        if self._slot.setdefault(None, exchange) is not exchange or not self._sockets:
            return None
        body, journal = exchange.body, exchange.journal
        # If the server has closed the connection, an unsent put can still use the next one.
        if exchange.began - self.used > FRESH_SECONDS and self._readable.poll(0):
            return None
        data = HEADER.pack(len(body), _PUT, 0, 0, 0, self._number) + body
        # Signal handlers run between bytecodes. Each `extend` checks the loan, makes the call and
        # notes its result within one bytecode, so a handler finds all of that done or none.
        try:
            journal.extend(chain(_BEFORE, map(os.write, self._sockets, (data,)), _AFTER))
            if journal[1] != len(data):
                return None
            # The server works meanwhile, so the time until the poll costs nothing.
            reading = chain(_BEFORE, map(os.read, self._sockets, (READ_BYTES,)), _AFTER)
            wait_ms = self._wait_ms
            if exchange.deadline:
                wait_ms = min(exchange.deadline.left(), LOAN_SECONDS) * 1000
            if not self._readable.poll(wait_ms):
                return None
            journal.extend(reading)
        except OSError:
            if not journal or journal[-1] is not _BEGUN:
                raise  # not of the call, but of a signal handler: TimeoutError is an OSError
            journal.append(_ENDED)  # the engine finds the socket full or closed, too
            return None
        reply = journal[-2]
        if len(reply) != READ_BYTES or not reply.startswith(self._success):
            return None
        if (placed := placed_as_one(reply, HEADER.size)) is None:
            return None
        self.used = exchange.began
        return placed if self._slot.pop(None, None) is exchange else None

    def end(self) -> Exchange | None:
        """Prevents further reads and writes. Returns the put that the engine has to continue."""
        descriptors = self._sockets.pop(), self._recalled, self._recall
        exchange = self._slot.pop(None, None)
        with suppress(OSError):  # the caller's wait also ends by itself
            os.write(self._recall, b"\0")
        for _ in range(RECALL_MILLISECONDS):
            if exchange is None or not exchange.journal or exchange.journal[-1] is _ENDED:
                _close(*descriptors)
                return exchange if exchange and exchange.sent_bytes() else None
            sleep(0.001)
        assert exchange, "only its system call is waited for"
        exchange.is_in_doubt = True
        weakref.finalize(self, _close, *descriptors)
        return exchange

    def leave_to_parent(self) -> None:
        """Closes the descriptors in a forked child."""
        if self._sockets:
            _close(self._sockets.pop(), self._recalled, self._recall)


def _close(*descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
