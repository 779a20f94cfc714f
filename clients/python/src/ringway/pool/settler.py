"""Sends the outcomes of a pool, and keeps those whose lease has ended."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic

from ringway.core import requests
from ringway.core.replies import Settled
from ringway.errors import (
    Conflict,
    Forbidden,
    NoSuchQueue,
    RingwayError,
    TooLarge,
)
from ringway.pool.channel import Channel
from ringway.pool.outcomes import Outcome
from ringway.pool.runs import Claim, Identity, Run, Stage
from ringway.pool.settings import KEPT_BYTES_MAX, KEPT_MAX, KEPT_SECONDS, PAUSE_SECONDS

Sent = list[tuple[Run, Claim]]
"""The runs of one request, with the claims that they had when it was sent."""
JobKey = tuple[Identity, int]
"""The identity of a job and its checksum."""


class Settler:
    """``forget`` gets each run that needs no more requests. ``changed`` is called when
    :meth:`flush` has work, or the credit may have to change."""

    def __init__(
        self, channel: Channel, forget: Callable[[Run], None], changed: Callable[[bool], None]
    ) -> None:
        self._channel, self._forget, self._changed = channel, forget, changed
        self._unsent: list[Run] = []
        self._kept: dict[JobKey, tuple[Outcome, float]] = {}
        """Oldest first, with the time at which each is dropped."""
        self._kept_bytes = 0

    def offer(self, run: Run) -> None:
        """Adds the outcome of a run to the next :meth:`flush`."""
        self._unsent.append(run)
        self._changed(False)

    def flush(self) -> None:
        """Sends all outcomes in one write. The plain successes of a delivery share one ack."""
        runs, self._unsent = self._unsent, []
        acks: dict[tuple[int, int], Sent] = {}
        for run in runs:
            claim, outcome = run.claim, run.outcome
            if outcome.kind == "done" and not outcome.text and not run.has_caller:
                acks.setdefault((claim.queue, claim.lease), []).append((run, claim))
            elif outcome.kind == "refused":
                self._channel.spawn(self._refuse(run, claim))
            else:
                request = outcome.request(claim.queue, claim.lease, claim.index, run.terms.attempts)
                self._send(request, [(run, claim)])
        for (queue, lease), sent in acks.items():
            self._send(requests.ack(queue, lease, [claim.index for _, claim in sent]), sent)

    def take_kept(self, job: JobKey) -> Outcome | None:
        """Removes the outcome that waits for the next delivery of a job."""
        if (kept := self._kept.pop(job, None)) is None:
            return None
        self._kept_bytes -= len(kept[0].text) + len(kept[0].traceback)
        return kept[0]

    def trim(self) -> None:
        """Drops the oldest outcomes. A request whose reply was lost may have settled their jobs."""
        while self._kept:
            job, (_, end) = next(iter(self._kept.items()))
            has_room = len(self._kept) <= KEPT_MAX and self._kept_bytes <= KEPT_BYTES_MAX
            if has_room and monotonic() < end:
                break
            self.take_kept(job)

    async def _refuse(self, run: Run, claim: Claim) -> None:
        """Passes a job on to the other pools. It fails if there are none."""
        self._channel.complain("cannot run a job", run.outcome.text.decode())
        try:
            is_last = await self._channel.ask(claim.refuse(), inf) == "last"
        except RingwayError as error:
            return self._failed([(run, claim)], error)
        if is_last:
            run.log_failure(run.outcome.text.decode())
            run.outcome.kind = "failed"
            self.offer(run)
        else:
            self._forget(run)

    def _send(self, request: requests.Request[Settled], sent: Sent) -> None:
        self._channel.send(request, inf, partial(self._answered, sent), partial(self._failed, sent))

    def _answered(self, sent: Sent, reply: Settled) -> None:
        missed = reply.missed({claim.index for _, claim in sent})
        for run, claim in sent:
            if claim.index not in missed:
                self._forget(run)
            elif run.claim is not claim:
                self.offer(run)
            else:
                if run.outcome.is_final:
                    self._keep(run)
                self._forget(run)

    def _failed(self, sent: Sent, error: Exception) -> None:
        for run, claim in sent:
            kind = run.outcome.kind
            if isinstance(error, NoSuchQueue):
                self._forget(run)
            elif run.claim is not claim:
                self.offer(run)
            elif kind == "done" and isinstance(error, TooLarge | Forbidden | Conflict):
                run.log_failure(text := f"the result cannot be stored: {error}")
                run.outcome = Outcome("rejected", text.encode())
                self.offer(run)
            else:
                self._channel.complain("waits to store an outcome", error)
                run.stage = Stage.HELD
                self._changed(True)
                self._channel.later(PAUSE_SECONDS, self.offer, run)

    def _keep(self, run: Run) -> None:
        self.take_kept(job := (run.identity, run.checksum))
        self._kept[job] = run.outcome, monotonic() + KEPT_SECONDS
        self._kept_bytes += len(run.outcome.text) + len(run.outcome.traceback)
        self.trim()
