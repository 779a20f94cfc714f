"""Passes SIGTERM and SIGINT to all pools that the main thread runs without a ``stop`` event."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

_listeners: list[Callable[[bool], None]] = []
_replaced: dict[int, Any] = {}
"""The handlers of the program."""
_received: list[int] = []


@contextmanager
def listening(listener: Callable[[bool], None], unheard: Callable[[], None]) -> Iterator[None]:
    """Calls ``listener`` with False at the first signal, and with True at the second one. A third
    one goes to the program's handler, and so does the first one after the last pool has drained.
    Without such a handler, ``unheard`` is called. In another thread than the main one, this does
    nothing."""
    if not _install():
        yield
        return
    _listeners.append(listener)
    try:
        if _received:
            listener(False)
        yield
    finally:
        _listeners.remove(listener)
        first = [] if _listeners else _received[:1]
        if not _listeners:
            _restore()
            _received.clear()
    if first and not _pass_on(first[0]):
        unheard()


def _pass_on(number: int) -> bool:
    """Lets a host such as a web server stop too. Python's own handlers would end a program that
    expects ``work()`` to return, and an event loop has seen the signal already."""
    handler = signal.getsignal(number)
    package = str(getattr(getattr(handler, "func", handler), "__module__", "")).split(".")[0]
    if not callable(handler) or package in ("_signal", "signal", "asyncio", "uvloop"):
        return False
    handler(number, None)
    return True


def _install() -> bool:
    for number in (signal.SIGTERM, signal.SIGINT):
        try:
            before = signal.signal(number, _handle)
        except ValueError:
            return False
        # None is a handler that native code has installed, which Python cannot restore.
        _replaced.setdefault(number, signal.SIG_DFL if before is None else before)
    return True


def _restore() -> None:
    while _replaced:
        with suppress(ValueError):  # a coroutine may be collected in any thread
            signal.signal(*_replaced.popitem())


def _handle(number: int, _: object) -> None:
    if is_second := bool(_received):
        _restore()
    _received.append(number)
    for listener in list(_listeners):
        listener(is_second)


if hasattr(os, "register_at_fork"):  # so that terminate() ends the forked child of a job
    os.register_at_fork(after_in_child=_restore)
