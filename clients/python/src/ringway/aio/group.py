"""A consumer group of a queue."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from ringway.aio.carrier import Carrier
from ringway.aio.source import Source
from ringway.core import arguments, requests
from ringway.core.deadline import Timeout
from ringway.core.replies import Description, GroupFigures
from ringway.core.requests import Request
from ringway.core.setup import removing
from ringway.errors import NoSuchGroup

if TYPE_CHECKING:
    from ringway.aio.queue import Queue

T = TypeVar("T")
Start = Literal["earliest", "latest"] | int | datetime
_CREATE, _ALTER, _DELETE = 1, 2, 3
_AT_TIME = 3
"""The protocol's value for a group that starts at a time."""


class Group(Source):
    """Made by :meth:`Queue.group`. Messages are taken from it as from a queue."""

    def __init__(
        self,
        queue: Queue,
        carrier: Carrier,
        name: str,
        start: Start | None,
        paused: bool,
        single_active: bool,
    ) -> None:
        super().__init__(carrier, name)
        self._queue = queue
        self._start = start
        self._paused = arguments.switch(paused, "paused")
        self._single_active = arguments.switch(single_active, "single_active")
        self._queue_id = 0
        """The queue's id when the group got its number. A queue that was restored has another
        id."""

    def __repr__(self) -> str:
        return f"<Group {self.name} of {self._queue.name}>"

    async def declare(self, timeout: Timeout = None) -> None:
        """Creates the group, or finds it. A group that was only opened is not created.

        After a restart it is only looked up, since the queue has repeated its declaration.
        """
        deadline = self._carrier.engine.deadline(timeout)
        if self._start is not None and not self._queue_id:
            await self._do(_CREATE, *_start(self._start), timeout=deadline)
            start = _start_again(self._start)
            again = _Creation(self.name, start, self._paused, self._single_active)
            self._queue.remember("group", self.name, again)
            self._queue.remember("deleted group", self.name, None)
            return
        queue, groups = await self._queue.ask(_listed, deadline)
        found = [group for group in groups if group.name == self.name]
        if not found:
            raise NoSuchGroup(f"the queue has no group {self.name}")
        self.number, self._queue_id = found[0].number, queue
        self._paused, self._single_active = found[0].paused, found[0].single_active

    async def pause(self) -> None:
        """Pauses delivery to its consumers until :meth:`resume`."""
        self._paused = True
        await self._do(_ALTER)

    async def resume(self) -> None:
        """Resumes delivery to its consumers."""
        self._paused = False
        await self._do(_ALTER)
        if isinstance(again := self._queue.remembered("group", self.name), _Creation):
            self._queue.remember("group", self.name, replace(again, paused=False))

    async def delete(self) -> None:
        """Deletes the group, and messages that only this group still needed."""
        with removing(self._forget):
            await self._do(_DELETE)

    def _forget(self) -> None:
        self._queue.remember("group", self.name, None)
        if self.name == "default":  # Each new queue has this group, which would keep all messages.
            self._queue.remember("deleted group", self.name, _delete_default)

    def queue_name(self) -> str:
        """The name of its queue."""
        return self._queue.name

    async def ask(self, make: Callable[[int], Request[T]], timeout: Timeout = None) -> T:
        """Sends a request about the group's queue, after restoring the group if necessary."""
        deadline = self._carrier.engine.deadline(timeout)
        if self._queue_id != (await self._queue.find(deadline)).id:
            await self.declare(deadline)
        return await self._queue.ask(make, deadline, self.declare)

    async def opened_anew(self, timeout: Timeout = None) -> Group:
        """The group that has this name now. It is not created."""
        queue = await self._queue.opened_anew(timeout)
        group = Group(queue, self._carrier, self.name, None, False, False)
        await group.declare(timeout)
        return group

    async def describe_once(self, timeout: Timeout = None) -> Description:
        """The description of the group's queue, which is requested once."""
        return await self._queue.describe_once(timeout)

    async def _do(
        self, op: int, start: int = 0, value: int = 0, *, timeout: Timeout = None
    ) -> None:
        flags = self._paused | self._single_active << 1 if op != _DELETE else 0

        def make(queue: int) -> Request[tuple[int, int]]:
            request = requests.group(queue, op, self.name, start, value, flags)
            return request.then(lambda answer: (answer[0], queue))

        self.number, self._queue_id = await self._queue.ask(make, timeout)


@dataclass(frozen=True, slots=True)
class _Creation:
    """Makes the request that repeats the declaration of a group."""

    name: str
    start: tuple[int, int]
    paused: bool
    single_active: bool

    def __call__(self, queue: int) -> Request[Any]:
        flags = self.paused | self.single_active << 1
        return requests.group(queue, _CREATE, self.name, *self.start, flags)


def _delete_default(queue: int) -> Request[Any]:
    return requests.group(queue, _DELETE, "default", 0, 0, 0)


def _listed(queue: int) -> Request[tuple[int, list[GroupFigures]]]:
    """The groups of a queue, with its id."""
    return requests.groups(queue).then(lambda groups: (queue, groups))


def _start_again(start: Start) -> tuple[int, int]:
    """The start of a group in a restored queue, whose messages are all new."""
    begin = _start(start)
    return begin if begin[0] == _AT_TIME else (0, 0)


def _start(start: Start) -> tuple[int, int]:
    """The start of a group, encoded for the protocol."""
    if isinstance(start, datetime):
        return _AT_TIME, arguments.moment(start, "start")
    if isinstance(start, str) and not start.strip().isdecimal():
        return arguments.choice(start, "start", ("earliest", "latest")), 0
    return 2, arguments.whole(start, "start", arguments.U64)
