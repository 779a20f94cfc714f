"""Tasks, and the ways in which a program puts and calls them. They use the clients."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ringway.tasks.app import Tasks
    from ringway.tasks.outlet import Outlet

substitutes: list[Callable[[Tasks], Outlet]] = []
"""The last of these replaces the server of all tasks: see :class:`ringway.testing.Pool`."""
