"""The caller's part of ``work()``: it finds the queue for the pool, and waits for the pool's end.

:mod:`ringway.pool` has the rules.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ringway.aio.carrier import Carrier
from ringway.core import requests
from ringway.core.replies import Description
from ringway.errors import (
    ClientClosed,
    ConnectFailed,
    Forbidden,
    InvalidName,
    InvalidOption,
    NoSuchGroup,
    NoSuchQueue,
    NotRingway,
    RingwayError,
    Unauthorized,
    UnsupportedVersion,
)
from ringway.pool import signals
from ringway.pool.rules import Pool, Target
from ringway.pool.settings import PAUSE_SECONDS, REQUEST_SECONDS, Handler, Settings

if TYPE_CHECKING:
    from ringway.aio.source import Source

_WRONG = Forbidden | InvalidName | InvalidOption | NotRingway | Unauthorized | UnsupportedVersion
"""Errors that end a pool at its start. Later ones are an operator's mistake that can be undone."""
EXIT_SECONDS = 5
"""How long a program may take to end after a signal has ended its pools, before a warning."""
_STILL_RUNS = (
    "work() on %s has returned after a signal, but the program still runs: end its other tasks "
    "then, or send the signal again"
)
log = logging.getLogger("ringway")


class Working:
    """One call of :meth:`Source.work`."""

    def __init__(
        self, source: Source, carrier: Carrier, handle: Handler, settings: Settings
    ) -> None:
        self._source, self._carrier, self._settings = source, carrier, settings
        self._pool = Pool(carrier.engine, self._tell, source.queue_name(), handle, settings)

    async def run(self) -> None:
        """Works until the pool has drained. A cancellation drains it too, and a second ends it."""
        with ExitStack() as stack:
            stack.callback(self._tell, self._pool.end)
            if self._settings.stop is None:
                stack.enter_context(signals.listening(self._signalled, self._unheard))
            self._carrier.tell(self._pool.begin)
            try:
                await self._follow()
            except (Exception, GeneratorExit):
                raise
            except BaseException:  # Ctrl-C, or a cancelled task
                self._tell(self._pool.drain)
                with suppress(ClientClosed):
                    await self._follow()
                raise
        if self._pool.error:
            raise self._pool.error

    async def _follow(self) -> None:
        while (need := await self._carrier.wait(self._pool.wait, lambda _: None)) != "ended":
            if need == "subscribe":
                await self._subscribe()

    async def _subscribe(self) -> None:
        try:
            try:
                await self._subscribe_to(self._source)
            except (NoSuchQueue, NoSuchGroup, Forbidden):
                # It was deleted or may not be declared, and another program can create it.
                await self._subscribe_to(await self._source.opened_anew(REQUEST_SECONDS))
        except RingwayError as error:
            is_wrong = isinstance(error, _WRONG) or type(error) is ConnectFailed  # TLS
            if isinstance(error, ClientClosed):
                return self._carrier.tell(self._pool.end, error)
            if is_wrong and not self._pool.has_subscribed:
                raise
            self._tell(self._pool.channel.complain, "waits for its queue", error)
            await self._carrier.sleep(PAUSE_SECONDS)

    async def _subscribe_to(self, source: Source) -> None:
        deadline = self._carrier.engine.deadline(REQUEST_SECONDS)
        queue, description = await source.ask(_described, deadline)
        target = Target(queue, source.number, description)
        await self._carrier.wait(partial(self._pool.subscribe, target, deadline), lambda _: None)

    def _signalled(self, is_second: bool) -> None:
        with suppress(ClientClosed):
            self._carrier.tell_soon(self._pool.drain, is_second)

    def _unheard(self) -> None:
        warn = partial(log.warning, _STILL_RUNS, self._source.name)
        self._tell(self._pool.channel.loop.call_later, EXIT_SECONDS, warn)

    def _tell(self, do: Callable[..., object], *arguments: Any) -> None:
        """A thread can outlast the client, or its event loop."""
        with suppress(ClientClosed, RuntimeError):
            self._carrier.tell(do, *arguments)


def _described(queue: int) -> requests.Request[tuple[int, Description]]:
    return requests.describe(queue).then(lambda description: (queue, description))
