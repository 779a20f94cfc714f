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
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from time import monotonic, sleep
from typing import Any

from ringway.core.codes import REPLY, Kind
from ringway.core.deadline import Deadline
from ringway.core.fields import Fields
from ringway.core.frames import HEADER, frame
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Waiter
from ringway.errors import ProtocolBroken

LOAN_SECONDS = 0.1
"""How long a loan may be unused, and how long a caller waits for a reply by itself."""
LONE_PUTS = 8
"""Consecutive puts on an otherwise idle connection after which a loan is worth its cost."""
READ_BYTES = 256
"""Enough for the reply to a put with 14 runs. The engine reads the rest of a longer one."""
RECALL_MILLISECONDS = 2000
"""How long a recall waits for a caller's system call, which never blocks."""
_BEGUN, _ENDED = "begun", "ended"
_PLACED = Kind.PUT | REPLY


@dataclass(slots=True)
class Exchange:
    """A put on a lent connection. ``waiter`` gets its result if the engine has to continue it."""

    request: Request[Placed]
    deadline: Deadline
    waiter: Waiter
    began: float
    journal: list[Any]
    """The results of its system calls, each between the marks ``_BEGUN`` and ``_ENDED``."""
    is_in_doubt: bool = False
    """Whether the loan has ended during a system call, so that the connection is unusable."""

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

    def __init__(self, socket: int, number: int) -> None:
        self.used = monotonic()
        """When the last answered put began."""
        self._number = number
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
        request, journal, poll = exchange.request, exchange.journal, self._readable.poll
        # If the server has closed the connection, an unsent put can still use the next one.
        if poll(0):
            return None
        data = frame(request.kind, self._number, request.body)
        if self._call(os.write, data, journal) != len(data):
            return None
        if not poll(min(exchange.deadline.left(), LOAN_SECONDS) * 1000):
            return None
        reply = self._call(os.read, READ_BYTES, journal) or b""
        body = reply[HEADER.size :]
        if not reply.startswith(HEADER.pack(len(body), _PLACED, 0, 0, 0, self._number)):
            return None
        try:
            placed = request.read(Fields(body))
        except (ProtocolBroken, IndexError):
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

    def _call(self, call: Callable[[int, Any], Any], argument: object, journal: list[Any]) -> Any:
        """The result of a system call on the socket; None if it fails or the loan has ended."""
        try:
            # Signal handlers run between bytecodes. This checks the loan, makes the call and notes
            # its result within one bytecode, so a handler finds all of that done or none.
            journal.extend(chain((_BEGUN,), map(call, self._sockets, (argument,)), (_ENDED,)))
        except OSError:
            if not journal or journal[-1] is not _BEGUN:
                raise  # not of the call, but of a signal handler: TimeoutError is an OSError
            journal.append(_ENDED)  # the engine finds the socket full or closed, too
        return None if journal[-2] is _BEGUN else journal[-2]


def _close(*descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
