"""The schedules of a queue or a workflow."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from ringway.core import arguments, requests
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.calls import LimitedCall
from ringway.core.control import Schedule, read_schedule
from ringway.core.deadline import Timeout
from ringway.core.flows import encoded
from ringway.core.setup import Kind, Make, removing
from ringway.errors import InvalidArgument

if TYPE_CHECKING:
    from ringway.tasks.app import Task


class Scheduled:
    """The base class of queues and workflows. An unknown name is a
    :class:`ringway.NoSuchSchedule`."""

    async def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request of job control."""
        raise NotImplementedError

    def remember(self, kind: Kind, name: str, request: Make | None) -> None:
        """Keeps a request that is repeated after a restart; None forgets it."""
        raise NotImplementedError

    async def set_schedule(
        self,
        name: str,
        payload: Text = b"",
        *,
        cron: str,
        zone: str | None = None,
        tenant: Label | None = None,
        overlap: bool = False,
        skip_missed: bool = False,
        priority: int | None = None,
        task: str | None = None,
        attempts: int | None = None,
        time_limit: Seconds | str | None = None,
        on_failure: Task[..., Any, Any] | str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Schedule:
        """Creates or replaces a schedule, which puts the payload or starts the workflow with it.

        ``cron`` holds in ``zone``, or in UTC. Without ``overlap``, a run is left out while its
        predecessor is unfinished. Missed times have one run, or none with ``skip_missed``.

        ``task`` is needed only if the payload does not name it. Without a ``priority``, a task
        gets the one that is most used in its queue. ``time_limit`` holds for each of the
        ``attempts``, and the task ``on_failure`` is called if the last one fails. A payload from
        :meth:`ringway.Task.payload` brings those of its task.
        """
        named = {
            "ringway-task": task,
            "ringway-attempts": _digits(attempts, arguments.whole, "attempts"),
            "ringway-timeout": _digits(time_limit, arguments.milliseconds, "time_limit"),
            "ringway-on-failure": getattr(on_failure, "name", on_failure),
        }
        if isinstance(payload, LimitedCall):
            named = {**payload.headers, **{name: it for name, it in named.items() if it}}
        given = arguments.pairs(headers, "headers")
        given += arguments.pairs({k: v for k, v in named.items() if v is not None}, "headers")
        rule: dict[str, object] = {
            "name": arguments.name(name),
            "cron": arguments.name(cron, "cron"),
            "zone": None if zone is None else arguments.name(zone, "zone"),
            "tenant": None if tenant is None else arguments.label(tenant, "tenant"),
            "overlap": arguments.switch(overlap, "overlap"),
            "skip_missed": arguments.switch(skip_missed, "skip_missed"),
            **encoded("payload", payload),
        }
        if priority is not None:
            rule["priority"] = arguments.whole(priority, "priority", 7)
        if given:
            rule["headers"] = {key: _text(key, value) for key, value in given}
        schedule = read_schedule(await self.control("set_schedule", rule))
        self.remember("schedule", name, partial(requests.control, name="set_schedule", value=rule))
        return schedule

    async def schedules(self) -> list[Schedule]:
        """The schedules, in the order of their names."""
        found: list[Schedule] = []
        place = {"after": None}
        while place:
            page = await self.control("schedules", {"after": place["after"]})
            found += map(read_schedule, page["schedules"])
            place = page.get("next")
        return found

    async def remove_schedule(self, name: str) -> Schedule:
        """Deletes a schedule, and returns it as it was."""
        with removing(partial(self.remember, "schedule", name, None)):
            return read_schedule(await self.control("remove_schedule", arguments.name(name)))

    async def pause_schedule(self, name: str) -> Schedule:
        """Lets a schedule leave out its times."""
        return read_schedule(await self.control("pause_schedule", arguments.name(name)))

    async def resume_schedule(self, name: str) -> Schedule:
        """Lets a schedule continue with its next time."""
        return read_schedule(await self.control("resume_schedule", arguments.name(name)))

    async def run_schedule(self, name: str) -> Schedule:
        """Runs a schedule now, in addition to its times. ``last_id`` names the new job."""
        return read_schedule(await self.control("run_schedule", arguments.name(name)))


def _digits(value: object, read: Callable[[object, str], int], name: str) -> str | None:
    return None if value is None else str(read(value, name))


def _text(name: str, value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise InvalidArgument(f"headers[{name!r}] is not UTF-8: a schedule has texts") from None
