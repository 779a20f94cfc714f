"""Appends entries to the ledger of a round. src/application/ledger.rs describes them."""

import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import ringway

PATH = Path(os.environ["CHAOS_LEDGER"])


def note(entry: str, **fields: object) -> None:
    """Appends an entry with one write. The newline before it ends a line that a kill has cut."""
    line = json.dumps({"at_us": time.monotonic_ns() // 1000, "entry": entry, **fields})
    with PATH.open("ab", buffering=0) as file:
        file.write(f"\n{line}\n".encode())


@contextmanager
def run(job: ringway.Job, work: dict[str, object]) -> Iterator[None]:
    """Notes when a run of a job begins and ends."""
    note(
        "began",
        job=work,
        sequence=job.sequence,
        deliveries=job.deliveries,
        tenant=job.headers.get("ringway-tenant", b"").decode(),
        pool=os.environ["CHAOS_POOL"],
        worker=threading.get_native_id(),
    )
    failed = True
    try:
        yield
        failed = False
    finally:
        note("ended", worker=threading.get_native_id(), failed=failed)


def count(case: str, job: ringway.Job, cache: dict[bytes, int]) -> None:
    """Adds one to the count of a job's session, which is the length of a file."""
    session = job.headers["ringway-session"]
    with mark(session.decode(), "count").open("ab", buffering=0) as file:
        known = cache.get(session, -1) if job.continues_session else file.tell()
        file.write(b".")
        cache[session] = file.tell()
    note("counted", case=case, session=session.decode(), known=known, stored=cache[session] - 1)


def mark(case: str, what: str) -> Path:
    """The file by which a gated step says that it has `begun`, or its caller that it is `open`."""
    return PATH.with_name(f"{case}.{what}")
