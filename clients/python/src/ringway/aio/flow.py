"""Workflows, whose steps are messages of queues."""

from __future__ import annotations

import json
import secrets
from functools import partial
from typing import TYPE_CHECKING, Any

from ringway.aio.queue import Queue
from ringway.aio.schedules import Scheduled
from ringway.core import arguments, requests
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.deadline import Timeout
from ringway.core.flows import SUFFIX, RunState, ask, encoded, read_state
from ringway.core.setup import Kind, Make
from ringway.core.waiting import Waiting
from ringway.errors import DeadlineExceeded, RingwayError

if TYPE_CHECKING:
    from ringway.aio.client import Client


class Flow(Scheduled):
    """A workflow by its name. Made by :meth:`Client.flow`."""

    def __init__(self, client: Client, name: str) -> None:
        self.name = arguments.name(name).removesuffix(SUFFIX)
        self.client = client
        self._queue = Queue(client, self.name + SUFFIX, False)

    def __repr__(self) -> str:
        return f"<Flow {self.name}>"

    async def define(self, definition: str) -> int:
        """Replaces the definition, in TOML, and returns its version. Existing runs keep theirs."""
        self._queue = await self.client.declare(self._queue.name)
        version: int = (await self.ask("define", definition))["version"]
        again = partial(requests.workflow, ask=ask("define", definition))
        self.remember("workflow", self.name, again)
        return version

    async def start(
        self,
        payload: Text = b"",
        *,
        id: str | None = None,
        tenant: Label | None = None,
        priority: int = 0,
    ) -> Run:
        """Starts a run, or finds the one with this id. Without an id, it gets a random one.

        All its steps have this tenant and this priority.
        """
        run = self.run(secrets.token_hex(8) if id is None else id)
        start: dict[str, object] = {"id": run.id, **encoded("input", payload)}
        if tenant is not None:
            start["tenant"] = arguments.label(tenant, "tenant")
        if priority:
            start["priority"] = arguments.whole(priority, "priority", 7)
        with self.client.carrier.long_put():
            started = await self.ask("start", start)
        run.was_started = started["started"]
        return run

    def run(self, id: str) -> Run:
        """The run with this id. The server is not asked."""
        return Run(self, str(id))

    async def runs(self, *, stuck: bool = False) -> list[RunState]:
        """All runs without payloads and steps; with ``stuck``, those that do not go on."""
        found: list[RunState] = []
        is_more = True
        while is_more:
            after = found[-1].id if found else ""
            page = await self.ask("list", {"after": after, "limit": 1000, "stuck": stuck})
            found += map(read_state, page["instances"])
            is_more = page["more"]
        return found

    async def ask(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request about the workflow."""
        text = ask(name, value)
        reply = await self._queue.ask(lambda queue: requests.workflow(queue, text), timeout)
        return json.loads(reply)

    async def wait_for_run(self, id: str, wait_ms: int, timeout: Timeout) -> RunState:
        """Sends one request of a wait."""
        texts = ask("wait", {"id": id, "wait_ms": wait_ms}), ask("show", id)

        def request(queue: int) -> requests.Request[str]:
            return requests.sleeping(*(requests.workflow(queue, text) for text in texts))

        return read_state(json.loads(await self._queue.ask(request, timeout)))

    async def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request about the workflow's schedules."""
        return await self._queue.control(name, value, timeout)

    def remember(self, kind: Kind, name: str, request: Make | None) -> None:
        """Keeps a request that is repeated after a restart; None forgets it."""
        self._queue.remember(kind, name, request)


class Run:
    """A run of a workflow. Made by :meth:`Flow.start` and :meth:`Flow.run`."""

    def __init__(self, flow: Flow, id: str) -> None:
        self.flow = flow
        self.id = id
        self.was_started: bool | None = None
        """Whether :meth:`Flow.start` has started it; otherwise it was there."""

    def __repr__(self) -> str:
        return f"<Run {self.id} of {self.flow.name}>"

    async def state(self) -> RunState:
        """The state of the run and its steps."""
        return read_state(await self.flow.ask("show", self.id))

    async def wait(self, timeout: Seconds = float("inf")) -> RunState:
        """Waits until the run has ended or failed, also during a restart or a failover.

        If it has failed, its ``state`` is ``failed``, and ``stuck`` has the step and its error.
        """
        waiting = Waiting(timeout)
        while True:
            try:
                state = await self.flow.wait_for_run(self.id, *waiting.next_request())
            except RingwayError as error:
                if not waiting.outlasts(error):
                    raise
            else:
                if state.state != "running":
                    return state
                if waiting.is_over():
                    why = f": it is stuck: {state.stuck}" if state.stuck else ""
                    raise DeadlineExceeded(f"{self!r} has not ended within {timeout} s{why}")
            await self.flow.client.carrier.sleep(waiting.pause())

    async def signal(self, step: str, result: Text = b"") -> None:
        """Gives a step that waits for a signal its result."""
        await self.flow.ask("signal", {"id": self.id, "step": step, **encoded("result", result)})

    async def complete(self, step: str, result: Text = b"") -> None:
        """Gives any step its result, for example one that has failed."""
        await self.flow.ask("complete", {"id": self.id, "step": step, **encoded("result", result)})

    async def retry(self, step: str | None = None) -> None:
        """Runs all failed steps again, or one step that has failed or is under way."""
        await self.flow.ask("retry", {"id": self.id, **({"step": step} if step else {})})

    async def cancel(self, *, stop: bool = False) -> None:
        """Ends the run. Results that still arrive are ignored.

        With ``stop``, pools also stop the steps that they have begun.
        """
        stops = {"stop": True} if arguments.switch(stop, "stop") else {}
        await self.flow.ask("cancel", {"id": self.id, **stops})
