"""Passes requests to the engine and waits for the replies: the blocking version.

The engine runs in a thread of its own, or under gevent in a greenlet. So it extends leases and
keeps connections while the program works, and no signal handler interrupts it. Any thread may use a
client, and a forked child gets its own engine. At the end of a program, when Python starts no more
threads, the callers run the engine while they wait.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any, TypeVar

from ringway.core.deadline import Deadline, Timeout
from ringway.core.replies import Placed
from ringway.core.requests import Request
from ringway.core.ticket import Lock, Sleeper, Waiter
from ringway.network.engine import Engine
from ringway.errors import ClientClosed, RingwayError, unpicklable
from ringway.network.loan import Exchange, Loan
from ringway.reactor.loop import Reactor, can_poll
from ringway.reactor.threads import Background, PolledLock, is_cooperative
from ringway.network.settings import Settings

T = TypeVar("T")
EXIT_SECONDS = 5
"""How long a program that ends may wait for replies to its last requests."""
STEP_SECONDS = 0.02
"""The longest wait of a caller that runs the loop until it has ended."""
_WITHIN_LOOP = (
    "a callback of watch(), a log handler or a finalizer runs in the client's own thread, and "
    "cannot wait for this client: make the call in another thread"
)
_running: set[_Running] = set()
"""The engines of this process that have not ended."""
_exited: set[int] = set()
"""Has the id of this process once its exit handler has ended the engines."""


class Carrier:
    """Starts the engine's thread when a process first needs it, and ends it with the client."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._by_process: dict[int, _Running] = {}
        self._closed = False

    def __getstate__(self) -> dict[str, Any]:
        if self._by_process or self._settings.tls:
            raise unpicklable()
        return vars(self)

    @property
    def engine(self) -> Engine:
        """The engine, which is created when it is first needed."""
        return self._run().engine

    def pinned(self) -> Carrier:
        """The carrier for an object that belongs to the connections of this process."""
        return _Pinned(self, self._run())

    def check(self) -> None:
        """Raises if a pinned carrier is used in a forked child."""

    def call(self, request: Request[T], timeout: Timeout = None) -> T:
        """Sends a request and returns the value of its reply."""
        engine = self.engine
        deadline = engine.deadline(timeout)
        answer: T = self.wait(
            partial(engine.start, request, deadline), partial(engine.unclaimed, request)
        )
        return answer

    def put(self, request: Request[Placed], deadline: Deadline) -> Placed:
        """Like :meth:`call`, but within this thread if the engine lends the connection."""
        if not can_poll():
            return self.call(request, deadline)
        if placed := self.put_like(request, request.body, deadline):
            return placed
        begin = partial(self.engine.lend_or_start, request, deadline)
        answer: Placed | Loan = self.wait(begin, lambda _: None)
        if isinstance(answer, Placed):
            return answer
        return self.put_like(request, request.body, deadline) or self.call(request, deadline)

    def put_like(
        self, like: Request[Placed], body: bytes, deadline: Deadline | None = None
    ) -> Placed | None:
        """Sends a put with another body on a lent connection. None if nothing was sent."""
        running = self._run()
        loan = running.engine.loans.get(like.partition)
        # A put must not overtake requests that are still on their way to the engine.
        if loan is None or running.loop.told:
            return None
        exchange = Exchange(like, body, deadline)
        try:
            placed = loan.put(exchange)
            if placed is None and (exchange.sent_bytes() or exchange.is_in_doubt):
                with suppress(ClientClosed):  # closing has recalled the loan
                    self.tell(running.engine.recall)
                placed = exchange.waiter.result()
        except BaseException:  # also Ctrl-C: the put is not repeated after that
            exchange.waiter.is_abandoned = True
            raise
        return placed

    def wait(self, begin: Callable[[Waiter], None], undo: Callable[[Any], None]) -> Any:
        """Calls ``begin`` and waits for the result. ``undo`` gets a result that came after a
        cancellation."""
        running = self._run()
        if running.looping == threading.get_ident():
            raise RingwayError(_WITHIN_LOOP)
        waiter = Sleeper(running.make_lock())
        try:
            try:
                self.tell(_begin, begin, waiter)
            except ClientClosed:
                if not waiter.done():  # the engine may have answered it just before its end
                    raise
            return waiter.result()
        except BaseException:
            if not waiter.has_failed():  # Ctrl-C, gevent's Timeout, or an exception of a handler
                with suppress(ClientClosed):  # closing has ended the request
                    self.tell(waiter.abandon, undo)
                    self.tell(self.engine.note_departure)
            raise

    def tell(self, do: Callable[..., object], *arguments: Any) -> None:
        """Calls a function of the engine without waiting for its result."""
        if not self._run().tell(partial(do, *arguments)):
            raise ClientClosed("the client was closed")

    tell_soon = tell

    @contextmanager
    def long_put(self) -> Iterator[None]:
        """Surrounds a put that needs several requests, so that :meth:`close` lets it finish."""
        puts, put = self._run().long_puts, object()
        try:
            puts[put] = threading.get_ident()
            yield
        finally:
            puts.pop(put, None)

    def sleep(self, seconds: float) -> None:
        """Waits."""
        time.sleep(seconds)

    def close(self, timeout: float) -> None:
        """Flushes and ends the connections of this process."""
        if running := self._by_process.get(os.getpid()):
            end = time.monotonic() + timeout
            running.wait_for_long_puts(timeout / 2)  # The rest is left for returning messages.
            running.end(end - time.monotonic())
        self._closed = True

    def _run(self) -> _Running:
        if self._closed:
            raise ClientClosed("the client was closed")
        running = self._by_process.get(os.getpid())
        return running if running and not running.is_over else self._start()

    def _start(self) -> _Running:
        """Uses no lock: another thread could hold it during a fork, or this one during a signal."""
        if os.getpid() in _exited and threading.current_thread().daemon:
            raise ClientClosed("the client was closed at the end of the program")
        made = _Running(self._settings)
        for process, earlier in list(self._by_process.items()):
            if earlier.is_foreign() or earlier.is_over:
                # The ids of the parent's queues may be outdated.
                made.engine.losses = max(made.engine.losses, earlier.engine.losses + 1)
                made.engine.watchers = earlier.engine.watchers
                if process == made.process:  # also the id of an ancestor that has ended
                    self._by_process.pop(process, None)
        try:
            made.start()
            weakref.finalize(self, made.drop).atexit = False
            return self._by_process.setdefault(made.process, made)
        finally:
            if self._by_process.get(made.process) is not made:
                made.drop()


class _Pinned(Carrier):
    """Keeps a forked child from settling or returning the messages on which its parent works."""

    def __init__(self, carrier: Carrier, running: _Running) -> None:
        self._carrier = carrier
        self._running = running

    def __getstate__(self) -> dict[str, Any]:
        raise unpicklable()

    @property
    def engine(self) -> Engine:
        return self._running.engine if self._running.is_foreign() else self._carrier.engine

    def check(self) -> None:
        if self._running.is_foreign():
            raise ClientClosed(
                "messages, loops, subscriptions and calls stay with the parent process after a "
                "fork: make new ones in the child"
            )

    def wait(self, begin: Callable[[Waiter], None], undo: Callable[[Any], None]) -> Any:
        self.check()
        return self._carrier.wait(begin, undo)

    def tell(self, do: Callable[..., object], *arguments: Any) -> None:
        """Does nothing in a child, which leaves the parent's `with` blocks and loops at its end."""
        if not self._running.is_foreign():
            self._carrier.tell(do, *arguments)

    tell_soon = tell

    def _run(self) -> _Running:
        self.check()
        return self._carrier._run()


class _Running:
    """A thread with a reactor, and the engine in it."""

    def __init__(self, settings: Settings) -> None:
        self.process = os.getpid()
        self.is_inherited = False
        self.is_over = False
        """Whether a fork or the exit handler has ended it, so that a further call needs another."""
        self.looping: int | None = None
        """The thread or greenlet that is running the loop. It would wait for itself in a call."""
        self.long_puts: dict[object, int] = {}
        """The thread of each put that needs several requests."""
        self.loop = Reactor()
        self.engine = Engine(settings, self.loop)
        self._thread = Background(self._run, "ringway")
        self._stepping: threading.Lock | None = None
        """Exists if there is no thread. The caller that holds it runs the loop."""

    def is_foreign(self) -> bool:
        """Whether this is a forked child. Some servers fork without calling Python's hooks."""
        return self.is_inherited or self.process != os.getpid()

    def start(self) -> None:
        _running.add(self)
        if self.process in _exited:  # no handler would wait for the thread's last requests
            self._stepping = threading.Lock()
            return
        try:
            self._thread.start()
        except RuntimeError as error:
            # Python 3.12 starts none at its end. Before that, leases must not expire unnoticed.
            if "interpreter shutdown" not in str(error):
                _running.discard(self)
                raise ClientClosed(f"the client needs a thread: {error}") from None
            self._stepping = threading.Lock()
        _close_at_exit(self.process)

    def make_lock(self) -> Lock:
        """The lock on which a caller waits for the engine."""
        return PolledLock(self._step) if self._stepping else self._thread.make_lock()

    def tell(self, call: Callable[[], object]) -> bool:
        """Makes a call in the loop. Returns False if that has ended."""
        is_told = self.loop.tell(call)
        if self._stepping:
            self._step(0)
        return is_told

    def wait_for_long_puts(self, seconds: float) -> None:
        """Waits for those that other threads have begun. A signal handler may have interrupted
        one of this thread."""
        own, end = threading.get_ident(), time.monotonic() + seconds
        if self.is_foreign() or self.looping == own:
            return
        for put, thread in self.long_puts.copy().items():
            while thread != own and put in self.long_puts and time.monotonic() < end:
                time.sleep(STEP_SECONDS)

    def end(self, timeout: float = EXIT_SECONDS, waits: bool = True) -> None:
        """Closes the engine and ends the thread."""
        if self.is_foreign():
            return
        self.loop.tell(partial(self._close, timeout))
        if waits and self._stepping:
            while not self.loop.has_ended:
                self._step(STEP_SECONDS)
            _running.discard(self)
        elif waits:
            self._thread.join()

    def drop(self) -> None:
        """Ends the engine of a client that is garbage. Under gevent, the collector may run in the
        scheduler, and without a thread within the loop. Neither can wait."""
        self.end(waits=not (is_cooperative() or self._stepping))

    def _step(self, seconds: float) -> None:
        """Runs the loop once, or waits for the caller that is running it."""
        assert self._stepping, "only an engine without a thread is run by its callers"
        if self._stepping.acquire(timeout=seconds):
            try:
                self.looping = threading.get_ident()
                self.loop.step(seconds)
            finally:
                self.looping = None
                self._stepping.release()

    def _run(self) -> None:
        self.looping = threading.get_ident()
        self.loop.run()
        self.looping = None
        if self.is_foreign():
            # Only a greenlet gets here. `threading` has forgotten it, and would fail at its end.
            self._never = threading.Event()
            self._never.wait()
        _running.discard(self)

    def _close(self, timeout: float) -> None:
        self.loop.create_task(self.engine.close(timeout)).add_done_callback(self.loop.stop)


@cache
def _close_at_exit(_process: int) -> None:
    """Lets a program that does not close its clients still send its last requests."""
    atexit.register(_end_all)
    # Before Python 3.13, the children of `multiprocessing` run only its own exit handlers.
    processes, util = (sys.modules.get(f"multiprocessing.{it}") for it in ("process", "util"))
    if processes and util and processes.parent_process():
        util.Finalize(None, _end_all_of_child, exitpriority=0)


def _end_all_of_child() -> None:
    """This runs before the child waits for its threads, which may still need their clients."""
    if all(it.daemon or it is threading.current_thread() for it in threading.enumerate()):
        _end_all()


def _end_all() -> None:
    """Exit handlers that were registered earlier run after this one, and get new engines."""
    ending = list(_running)
    for waits in (False, True):
        for running in ending:
            running.end(waits=waits)
    _exited.add(os.getpid())
    for running in ending:
        running.is_over = True


def _leave_to_parent() -> None:
    for running in _running:
        if not running.is_inherited:
            running.is_inherited = running.is_over = True
            running.loop.leave_to_parent()
            for loan in running.engine.loans.values():
                loan.leave_to_parent()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)


def _begin(begin: Callable[[Waiter], None], waiter: Waiter) -> None:
    try:
        begin(waiter)
    except Exception as error:  # the caller would otherwise wait without end
        waiter.set_exception(error)
