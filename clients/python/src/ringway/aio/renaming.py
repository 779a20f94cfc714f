"""Moves a queue to a name of another partition, which the server cannot do in one request.

The server itself refuses such a name for a queue with limits, tracked jobs or schedules.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from ringway.core import requests
from ringway.core.replies import Description
from ringway.errors import Conflict, Fate, NoSuchJob, OtherShard, RingwayError, Unsupported

if TYPE_CHECKING:
    from ringway.aio.client import Client
    from ringway.aio.queue import Queue

_STAYS = {
    "leased": "messages of it are leased: settle them first",
    "delayed": "messages of it wait for a retry or for room as dead letters: rename it later",
    "scheduled": "messages of it are scheduled: rename it when they are due, or remove them",
    "held_puts": "puts to it wait for room: take messages first",
    "kept_messages": "it keeps messages that are done: alter it to keep none first",
}
"""State that cannot move to another partition, by the figure that shows it."""


async def move_to_name(client: Client, queue: Queue, name: str) -> int:
    """Moves a queue and its dead letters, and returns its new id. It checks both in advance."""
    moves = [(queue, name)]
    if await _exists(client, f"{queue.name}.dead"):
        moves.append((await client.open(f"{queue.name}.dead"), f"{name}.dead"))
    for old, new in moves:
        if why := await _obstacle(old, await old.describe()):
            raise OtherShard(f"{old.name} cannot get a name of another partition: {why}")
        if await _exists(client, new):
            raise Conflict(f"a queue named {new!r} is there already")
    bindings = await client.bindings()  # a cluster refuses this while it cannot list all
    numbers = []
    for old, new in moves:
        number = await old.confirm()
        patterns = [binding.pattern for binding in bindings if binding.queue == number]
        numbers.append(await _move(client, old, new, patterns))
    return numbers[0]


async def _exists(client: Client, name: str) -> bool:
    """Opening a queue would create it on a server that declares queues automatically."""
    return any(listed.name == name for listed in await client.queues(name))


async def _obstacle(queue: Queue, description: Description) -> str | None:
    if description.parts > 1:
        return "it is spread, and its name places its parts"
    if description.options.dedup:
        return "what it remembers of earlier puts would stay: alter its dedup to 0"
    groups = [(it.name, it.paused, it.single_active) for it in await queue.groups()]
    if groups != [("default", False, False)]:
        return "it has groups other than a plain 'default'"
    with suppress(Unsupported, NoSuchJob):  # the server or the queue cannot list jobs
        if any(job.replaced for job in await queue.jobs(state="dead", limit=1 << 31)):
            return "its replaced dead letters would run again: delete their jobs first"
    figures, options = await queue.stat(), description.options
    if options.when_full == "drop-oldest" and (
        figures["messages"] > options.messages_max or figures["live_bytes"] > options.bytes_max
    ):
        return "it is over its limits, so the new queue would drop messages: raise them"
    return next((why for figure, why in _STAYS.items() if figures.get(figure)), None)


async def _move(client: Client, old: Queue, name: str, patterns: list[str]) -> int:
    """Deletes the old queue if it is empty at the end. Otherwise it continues as before."""
    paused = (await old.describe()).paused
    new = await client.declare(name, **await old.options())
    await old.ask(lambda queue: requests.pause(queue, "both"))
    try:
        # Both queues are bound for a moment, so that no message is missed. The old queue is paused
        # and refuses its copy.
        for pattern in patterns:
            await new.ask(partial(requests.bind, pattern=pattern))
            await old.ask(partial(requests.unbind, pattern=pattern))
        await old.move(new, allow_partial=True)
        if left := (await old.stat())["messages"]:
            remedy = f"move them to {name}, and delete {old.name}"
            raise Conflict(f"{left} messages have stayed in {old.name}: {remedy}", Fate.UNKNOWN)
        await old.ask(requests.delete)
    except BaseException:
        with suppress(RingwayError):  # the first error is more useful
            await old.ask(lambda queue: requests.pause(queue, paused))
        raise
    await new.pause(paused)
    # After a restart, the client repeats only what the program has declared for the old name.
    client.setups.forget(name, client.carrier.engine.dataset)
    return await new.confirm()
