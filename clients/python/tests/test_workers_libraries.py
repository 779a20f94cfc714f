"""Real libraries in real pools: aiohttp, psycopg with PostgreSQL, numpy, and logging."""

from __future__ import annotations

import pytest
from pools import MEET, Pool, pool_fixture  # noqa: F401
from postgres import Postgres, database_fixture  # noqa: F401


def test_aiohttp_keeps_its_session_between_jobs(pool: Pool, address: str) -> None:
    code = """
import aiohttp, asyncio
session = None
async def handle(job):
    global session
    await asyncio.to_thread(meet, job)
    session = session or aiohttp.ClientSession()
    async with session.get(os.environ["URL"]) as response:
        await response.read()
        return str(response.status)
"""
    pool.start(MEET + code, workers=3, URL=f"http://localhost:{address.split(':')[1]}/metrics")
    for _ in range(5):
        assert pool.ask_each(3) == [b"200"] * 3
    assert "--fresh" not in pool.log()


@pytest.mark.parametrize("at_import", [True, False])
def test_each_worker_has_its_own_psycopg_connection(
    pool: Pool, database: Postgres, at_import: bool
) -> None:
    code = """
import functools, psycopg
connection = functools.cache(lambda: psycopg.connect(os.environ["DATABASE"], autocommit=True))
def handle(job):
    meet(job)
    for number in range(os.getpid(), os.getpid() + 50):
        assert connection().execute("select %s", [number]).fetchone() == (number,)
    return str(connection().execute("select pg_backend_pid()").fetchone())
"""
    pool.start(MEET + code + "connection()" * at_import, workers=2, DATABASE=database.where)
    assert len(set(pool.ask_each(2))) == 2
    assert ("an open socket" in pool.log()) == at_import


@pytest.mark.parametrize("seed", ["", "seed()", "seed(7)"])
def test_numpy_is_forked_with_different_random_numbers(pool: Pool, seed: str) -> None:
    code = f"""
import numpy
from numpy.random import *
{seed}
matrix = numpy.ones((300, 300))
matrix @ matrix
sequence, legacy = SeedSequence(), RandomState()
legacy.normal()
generators = [default_rng(), Generator(Philox()), legacy, default_rng(7), numpy.random]
def handle(job):
    meet(job)
    assert (matrix @ matrix)[0, 0] == 300
    spawned = [default_rng(sequence.spawn(1)[0]), *generators[0].spawn(1)]
    return " ".join(str(generator.normal()) for generator in spawned + generators)
"""
    pool.start(MEET + code, workers=3, OPENBLAS_NUM_THREADS="2")
    columns = zip(*(result.split() for result in pool.ask_each(3)), strict=True)
    assert [len(set(column)) for column in columns] == [3] * 7
    assert "--fresh" not in pool.log()


def test_logging_with_a_queue_handler_loses_no_record(pool: Pool) -> None:
    code = """
import atexit, logging, logging.handlers, queue
records = queue.SimpleQueue()
listener = logging.handlers.QueueListener(records, logging.FileHandler("records"))
listener.start()
atexit.register(listener.stop)
logging.root.addHandler(logging.handlers.QueueHandler(records))
def handle(job):
    meet(job)
    for number in range(100):
        logging.warning("%s-%s", os.getpid(), number)
"""
    pool.start(MEET + code, workers=2)
    pool.ask_each(2)
    pool.stop()
    assert len(set(pool.read("records").split())) == 200
    assert "the thread" in pool.log()
