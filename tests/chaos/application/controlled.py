"""The tasks of the queue `limited`. src/application/judge/control.rs has the rules for them."""

import asyncio

import ringway

import ledger

CONTROLS = {"rate": "10/s", "concurrency": 2, "tenant_rate": "4/s", "tenant_concurrency": 1}


async def work(case: str, kind: str, seconds: float) -> dict[str, str]:
    """Notes when it begins and ends. The kind `replayed` fails until its caller allows it."""
    job = ringway.current_job()
    attempt = 2 if ledger.mark(case, "open").exists() else 1
    with ledger.run(job, {"case": case, "step": kind, "attempt": attempt, "task": 0}):
        await asyncio.sleep(seconds)
        if (kind, attempt) == ("replayed", 1):
            raise ringway.Reject(f"{kind} fails for {case}.")
        return {"text": f"{kind}({job.id})"}


def tick() -> None:
    """Notes a run of the schedule."""
    job = ringway.current_job()
    ledger.note("ticked", id=job.id, sequence=job.sequence)


def make(queue: str, **connection: str) -> ringway.Tasks:
    """The tasks for a queue."""
    tasks = ringway.Tasks(queue, **connection)
    tasks.task(work)
    tasks.task(tick)
    return tasks


app = make("limited")
