"""Runs the cases that every client must pass; tests/cases/client explains the steps."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import pytest

import ringway
from ringway.aio import Client, Message, Pushed, Queue

Step = dict[str, Any]


async def follow(client: Client, name: str, steps: list[Step]) -> None:
    """Performs each step, and compares the result with the expected one."""
    case = Case(client, name)
    for step in steps:
        verb, subject = next(iter(step.items()))
        do = getattr(case, verb)
        if "expect_error" in step:
            with pytest.raises(getattr(ringway, step["expect_error"])):
                await do(subject, step)
        else:
            found = await do(subject, step) or {}
            expected = {field: step[field] for field in found if field in step}
            assert {field: found[field] for field in expected} == expected, step


class Case:
    """The state of a case, with a method for each verb that returns the step's result."""

    def __init__(self, client: Client, prefix: str) -> None:
        self.client = client
        self.prefix = prefix
        self.queues: dict[str, Queue] = {}
        self.last: list[Message] = []
        self.pushed: Pushed

    async def declare(self, name: str, step: Step) -> None:
        options: Any = {
            option.removesuffix("_ms"): value / 1000 if option.endswith("_ms") else value
            for option, value in step.get("options", {}).items()
        }
        self.queues[name] = await self.client.declare(f"{self.prefix}.{name}", **options)

    async def put(self, name: str, step: Step) -> Step:
        placed = await self.queues[name].put_many(messages(step))
        return {"duplicates": sum(r.length for r in placed.runs if r.outcome == "duplicate")}

    async def publish(self, name: str, step: Step) -> Step:
        published = await self.client.publish(f"{self.prefix}.{name}", messages(step))
        return {"stored": published.stored}

    async def take(self, name: str, step: Step) -> Step:
        if name not in self.queues:
            self.queues[name] = await self.client.open(f"{self.prefix}.{name}")
        queue = self.queues[name]
        source = await queue.open_group(step["group"]) if "group" in step else queue
        wait, acknowledged = step.get("wait_ms", 0) / 1000, step.get("acknowledged", False)
        taken = await source.take(step.get("max", 100), wait=wait, acknowledged=acknowledged)
        return self.delivered(taken)

    async def ack(self, indices: list[int], step: Step) -> Step:
        return asdict(await self.any_queue().ack([self.last[index] for index in indices]))

    async def nack(self, indices: list[int], step: Step) -> Step:
        queue, chosen = self.any_queue(), [self.last[index] for index in indices]
        if step.get("retry") == "never":
            return asdict(await queue.reject(chosen))
        return asdict(await queue.nack(chosen, step["retry"] / 1000 if "retry" in step else None))

    async def extend(self, ms: int, step: Step) -> Step:
        await self.last[0].extend(ms / 1000)
        return {"unsettled": sum(not message.settled for message in self.last)}

    async def transfer(self, name: str, step: Step) -> Step:
        [index] = step["indices"]
        done = await self.last[index].transfer(self.queues[name], *messages(step))
        return asdict(done.settled)

    async def subscribe(self, name: str, step: Step) -> None:
        self.pushed = await self.queues[name].subscribe(step["credit"])

    async def next(self, ms: int, step: Step) -> Step:
        return self.delivered(await self.pushed.next(ms / 1000))

    async def unsubscribe(self, _: bool, step: Step) -> Step:
        [queue] = self.queues.values()
        leased = (await queue.stat())["leased"]
        self.pushed.close()
        return {"returned": leased - (await queue.stat())["leased"]}

    async def group(self, name: str, step: Step) -> None:
        await self.queues[name].group(step["name"], step["start"])

    async def bind(self, name: str, step: Step) -> Step:
        return {"changed": await self.queues[name].bind(f"{self.prefix}.{step['pattern']}")}

    async def browse(self, name: str, step: Step) -> Step:
        found = self.queues[name].browse(step["state"])
        return {"payloads": [message.payload.decode() async for message in found]}

    async def stat(self, name: str, step: Step) -> Step:
        return {"figure": (await self.queues[name].stat())[step["column"]]}

    async def purge(self, name: str, step: Step) -> Step:
        return {"messages": await self.queues[name].purge()}

    async def delete(self, name: str, step: Step) -> Step:
        return {"messages": await self.queues[name].delete()}

    async def sleep(self, ms: int, step: Step) -> None:
        await self.client.carrier.sleep(ms / 1000)

    def any_queue(self) -> Queue:
        """Messages contain their lease, so any queue can settle them."""
        return next(iter(self.queues.values()))

    def delivered(self, messages: list[Message]) -> Step:
        self.last = messages or self.last
        deliveries = {message.deliveries for message in messages}
        return {
            "payloads": [message.payload.decode() for message in messages],
            "deliveries": deliveries.pop() if len(deliveries) == 1 else deliveries,
        }


def messages(step: Step) -> list[ringway.NewMessage]:
    """The messages that a step puts."""
    return [
        ringway.NewMessage(
            payload,
            key=step.get("key"),
            priority=step.get("priority", 0),
            delay=step.get("delay_ms", 0) / 1000,
            ttl=step.get("ttl_ms", 0) / 1000 or None,
            dedup_id=step.get("id"),
            headers=step.get("headers", {}),
        )
        for payload in step["payloads"]
    ]
