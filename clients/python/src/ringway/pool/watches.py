"""Follows the cancellations of a queue, and renews the leases of a subscription that has ended."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import inf

from ringway.core import requests
from ringway.core.control import read_job
from ringway.errors import NoSuchJob, NoSuchLease, NoSuchQueue, RingwayError
from ringway.pool.channel import Channel
from ringway.pool.runs import Claim, Identity, Run, Stage
from ringway.pool.settings import DETACHED_LEASE_SECONDS, DETACHED_RENEW_SECONDS, PAUSE_SECONDS

WAIT_SECONDS = 10
"""How long one request waits for a cancellation."""


class Watches:
    """``cancel`` gets each job that was cancelled, perhaps several times."""

    def __init__(self, channel: Channel, cancel: Callable[[Identity], None]) -> None:
        self.queue = self.group = 0
        """Those of the latest subscription."""
        self.cancelling: set[Identity] = set()
        self._channel, self._cancel = channel, cancel

    async def follow_cancellations(self) -> None:
        """Runs until the pool ends."""
        while True:
            try:
                await self._follow(self.queue)
            except RingwayError:
                await self._channel.sleep(PAUSE_SECONDS)

    async def renew(self, run: Run, claim: Claim) -> None:
        """Extends a lease while its run needs it. After a restart it lasts only a few seconds."""
        while _needs(run, claim):
            pause: float = DETACHED_RENEW_SECONDS
            try:
                extend = requests.extend(claim.queue, claim.lease, DETACHED_LEASE_SECONDS)
                await self._channel.ask(extend, inf)
            except NoSuchQueue:
                return
            except NoSuchLease:
                return await self._follow_unleased(run, claim)
            except RingwayError:
                pause = PAUSE_SECONDS
            await self._channel.sleep(pause)

    async def _follow(self, queue: int) -> None:
        request = requests.control(queue, "watch", {})
        while queue == self.queue:
            known = await self._channel.ask(request, 3 * WAIT_SECONDS)
            self.cancelling = {(queue, sequence) for sequence in known.get("cancelling", ())}
            for identity in self.cancelling:
                self._cancel(identity)
            wait = {"known": known, "wait_ms": WAIT_SECONDS * 1000}
            request = replace(requests.control(queue, "wait_watch", wait), sleeps=True)

    async def _follow_unleased(self, run: Run, claim: Claim) -> None:
        """Asks for a job that runs without a lease. The server lists only leased cancelled ones."""
        while (id := run.record.id) and _needs(run, claim):
            state = ""
            try:
                show = requests.control(claim.queue, "show", id)
                job = read_job(await self._channel.ask(show, inf))
                state, is_gone = job.state, not job.finished and job.sequence != run.identity[1]
            except NoSuchQueue:
                return
            except RingwayError as error:
                is_gone = isinstance(error, NoSuchJob)
            # A queue that tracks no jobs forgets a cancelled one, and its id can start another job.
            # Both also happen when the oldest group is done, which says nothing about a later one.
            if state in ("cancelled", "cancelling") or (is_gone and not self.group):
                return self._cancel(run.identity)
            await self._channel.sleep(PAUSE_SECONDS)


def _needs(run: Run, claim: Claim) -> bool:
    return run.claim is claim and run.stage is not Stage.OVER
