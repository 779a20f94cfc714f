"""What a client has set up for one queue, and restores after a restart that has lost the queue."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from ringway.core.options import Options
from ringway.core.requests import Request


@dataclass(eq=False)
class Setup:
    """All objects that a client has for one queue share it, so the last change counts."""

    queue: int = 0
    """The id of the queue that has all of it."""
    is_declared: bool = False
    """Whether the client may create the queue."""
    options: Options | None = None
    updated: set[str] = field(default_factory=set)
    """The options that replace those of another program, by their names in a request."""
    controls: dict[str, Any] = field(default_factory=dict)
    parts: dict[str, Callable[[int], Request[Any]]] = field(default_factory=dict)
    """For each group, binding and other part, what makes its request from the queue's id."""

    def requests(self, queue: int) -> list[Request[Any]]:
        """The requests of the parts. Only a queue with other groups can lose its default one."""
        parts = sorted(self.parts.copy().items(), key=lambda it: it[0] == "group default")
        return [make(queue) for _, make in parts]

    def take(self) -> Setup:
        """Returns a copy, and restores nothing any more: the queue has lost its name."""
        copy = replace(self)
        self.is_declared, self.parts = False, {}
        return copy
