"""The tasks of the queue `limited`. src/application/judge/control.rs has the rules for them."""

import asyncio
import os

import ringway

import ledger

CONTROLS = {"rate": "10/s", "concurrency": 2, "tenant_rate": "4/s", "tenant_concurrency": 1}
NOVEL_RETRIES = 8
"""They outlast the time in which the only new pool is killed or frozen."""


async def work(case: str, kind: str, seconds: float) -> dict[str, str]:
    """Notes when it begins and ends. The kind `replayed` fails until its caller allows it."""
    job = ringway.current_job()
    attempt = 2 if ledger.mark(case, "open").exists() else 1
    with ledger.run(job, {"case": case, "step": kind, "attempt": attempt, "task": 0}):
        await asyncio.sleep(seconds)
        if (kind, attempt) in [("replayed", 1), ("doomed", 1)]:
            raise ringway.Reject(f"{kind} fails for {case}.")
        return {"text": f"{kind}({job.id})"}


async def novel(case: str, kind: str, seconds: float) -> dict[str, str]:
    """The task that the old version of the application lacks."""
    return await work(case, kind, seconds)


def mourn(failed: dict[str, str]) -> None:
    """Notes the final failure of a job."""
    ledger.note("mourned", case=failed["id"])


def tick() -> None:
    """Notes a run of the schedule."""
    job = ringway.current_job()
    ledger.note("ticked", id=job.id, sequence=job.sequence)


def make(queue: str, **connection: str) -> ringway.Tasks:
    """The tasks for a queue."""
    tasks = ringway.Tasks(queue, **connection)
    tasks.task(work)
    tasks.task(tick)
    tasks.task(mourn)
    if os.environ.get("CHAOS_VERSION") != "1":
        tasks.task(novel, retries=NOVEL_RETRIES)
    return tasks


app = make("limited")
