"""What a client has declared, and repeats after a restart that has lost the queues."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Literal, get_args
from weakref import WeakValueDictionary

from ringway.core.requests import Request
from ringway.errors import Fate, NoSuchGroup, NoSuchSchedule, RingwayError

QUEUES_MAX = 65_536
"""The queues whose declarations a client keeps without an object, as many as the other clients."""
Kind = Literal["group", "deleted group", "workflow", "binding", "schedule"]
"""The kinds of parts, in the order of their return. Bindings and schedules bring messages."""
Make = Callable[[int], Request[Any]]
"""Makes a request from the id of a queue."""


@dataclass(eq=False)
class Setup:
    """All objects that a client has for one queue share it, so the last change counts."""

    name: str = ""
    queue: int = 0
    dataset: int | None = None
    """The queue that has all of it, by its name and id, and the dataset of its server."""
    is_declared: bool = False
    """Whether the client may create the queue."""
    options: dict[str, Any] = field(default_factory=dict)
    """The options and controls that the client has declared or altered, as a request has them."""
    updated: set[str] = field(default_factory=set)
    """Those of them that replace the values of another program."""
    parts: dict[tuple[Kind, str], Make] = field(default_factory=dict)
    """The request for each group, binding and other part, by its kind and name."""

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to repeat."""
        return not (self.is_declared or self.options or self.parts)

    def is_in(self, dataset: int | None) -> bool:
        """Whether the server with this dataset has had all of it."""
        return dataset is not None and dataset == self.dataset

    def ordered_parts(self) -> list[tuple[tuple[Kind, str], Make]]:
        """The parts in the order of their kinds."""
        return sorted(self.parts.copy().items(), key=lambda it: get_args(Kind).index(it[0][0]))

    def take(self) -> Setup:
        """Returns a copy, and repeats nothing any more."""
        copy = replace(self)
        self.is_declared, self.options, self.updated, self.parts = False, {}, set(), {}
        return copy


class Setups:
    """The setups of one client. They outlive the objects through which the program made them."""

    def __init__(self) -> None:
        self._by_id: WeakValueDictionary[int, Setup] = WeakValueDictionary()
        self._by_name: dict[str, Setup] = {}
        self._checked: tuple[int, int | None] = 0, None
        """How many connections had ended when all were last repeated, and the dataset then."""

    def share(self, name: str, own: Setup, queue: int, dataset: int | None) -> Setup:
        """The setup of the queue that has this name and id now, with the content of ``own``."""
        shared = self._by_id.setdefault(queue, own)
        if shared is not own:
            taken = own.take()
            shared.is_declared |= taken.is_declared
            shared.options = taken.options | shared.options
            shared.updated |= taken.updated
            shared.parts = taken.parts | shared.parts
        if self._by_name.get(name) is not shared:
            self.forget(name, dataset)  # that of an earlier queue
            self._drop(shared)
        shared.name, shared.queue, shared.dataset = name, queue, dataset
        self.keep(shared)
        return shared

    def keep(self, setup: Setup) -> None:
        """Notes a change of a setup."""
        if setup.is_empty or not setup.name:
            return self._drop(setup)
        self._by_name[setup.name] = setup
        if len(self._by_name) > QUEUES_MAX:
            for oldest in list(self._by_name)[: QUEUES_MAX // 64]:
                self._by_name.pop(oldest, None)

    def forget(self, name: str, dataset: int | None) -> None:
        """Notes that the server with this dataset has no such queue. It stays deleted, unless a
        restart has lost it."""
        if (setup := self._by_name.get(name)) and setup.is_in(dataset):
            self._by_name.pop(name, None)
            setup.take()

    def rename(self, setup: Setup, new: str, queue: int) -> Setup:
        """Returns the setup for the new name. Objects with the old name repeat nothing."""
        self._drop(setup)
        moved = self._by_id[queue] = setup.take()
        return self.share(new, moved, queue, moved.dataset)

    def may_be_lost(self, name: str, losses: int) -> bool:
        """Whether the client has to look for a restart before it finds a queue by its name."""
        return name in self._by_name or (bool(self._by_name) and losses != self._checked[0])

    def lost(self, name: str, losses: int, dataset: int | None) -> Iterator[Setup]:
        """The setups to repeat: that of this name, and once for each dataset all others. A queue
        with the option ``idle`` may have been deleted, so it returns only when it is used."""
        if dataset != self._checked[1]:
            for other, setup in self._by_name.copy().items():
                is_wanted = other != name and not (setup.is_empty or setup.options.get("idle_ms"))
                if is_wanted and not setup.is_in(dataset):
                    yield setup
        if (own := self._by_name.get(name)) and not own.is_in(dataset):
            yield own
        self._checked = losses, dataset

    def _drop(self, setup: Setup) -> None:
        if self._by_name.get(setup.name) is setup:
            self._by_name.pop(setup.name, None)


@contextmanager
def removing(forget: Callable[[], object]) -> Iterator[None]:
    """Surrounds a request that removes something, and calls ``forget`` if that may be gone."""
    try:
        yield
    except RingwayError as error:
        if error.fate is Fate.UNKNOWN or isinstance(error, NoSuchGroup | NoSuchSchedule):
            forget()
        raise
    forget()
