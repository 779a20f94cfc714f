"""``ringway.testing`` and a real pool give the results of ``task_cases.txt``."""

from __future__ import annotations

import datetime
import signal
import time
from collections import namedtuple
from collections.abc import Callable, Iterator
from contextlib import closing
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
import task_shop
from pools import PACKAGE, PATIENCE, Pool
from server import until

import ringway
from ringway import testing

HERE = Path(__file__).parent
PARAGRAPHS = (HERE / "task_cases.txt").read_text().split("\n\n")[1:]
CASES = {lines[0]: lines[1:] for lines in map(str.splitlines, PARAGRAPHS)}
BACKOFF: Any = {"backoff": "1h", "backoff_max": "10h"}
Handle = ringway.JobHandle[Any]


def result(job: Handle) -> Any:
    return job.result(PATIENCE)


def end(job: Handle) -> tuple[str, int, list[str]]:
    details = job.wait(PATIENCE)
    return details.state, details.attempts, [failure.error for failure in details.errors]


def order(jobs: list[Handle]) -> list[int]:
    """The indexes of jobs of the task ``turn``, in the order in which they have succeeded."""
    return sorted(range(len(jobs)), key=lambda index: result(jobs[index]))


def pause(job: Handle) -> float:
    """The seconds between the last failure of a job and its next attempt."""
    details = job.details()
    assert details.due
    return details.due - details.errors[-1].at


def check(case: str, shop: Any, work: Callable[[], object], **world: Any) -> None:
    """``work`` lets the worker run, and ``world`` has hold, go and sleep."""

    def reaches(job: Handle, state: str, attempts: int | None = None) -> bool:
        def is_reached() -> bool:
            work()
            details = job.details()
            return details.state == state and attempts in (None, details.attempts)

        until(is_reached, PATIENCE, lambda: str(job.details()))
        return True

    def travels(value: object) -> bool:
        returned = result(shop.echo.put(value))
        assert result(shop.shown.put(value)) == repr(returned) == repr(value)
        return bool(returned == value)

    names = {**vars(task_shop), **vars(datetime), **vars(shop), **world}
    for it in (result, end, order, pause, reaches, travels, Decimal, UUID, ZoneInfo, namedtuple):
        names[it.__name__] = it
    for line in CASES[case]:
        code, _, wanted = line.strip().partition(" => ")
        if not wanted:
            exec(code, names)
        elif wanted in ringway.__all__:
            with pytest.raises(getattr(ringway, wanted)):
                eval(code, names)
        else:
            assert eval(code, names) == eval(wanted, names), line


@pytest.fixture(scope="module")
def real(address: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pool]:
    with ringway.connect(address) as client:
        folder = tmp_path_factory.mktemp("cases")
        pool = Pool(client, address, "cases", folder, "task_shop:app", has_retries=True)
        # With a concurrency of 1, no job waits in the pool, which could return it out of order.
        pool.queue.alter(concurrency=1, **BACKOFF)
        pool.start(None, SHOP_QUEUE="cases", PYTHONPATH=f"{PACKAGE}:{HERE}")
        pool.ask('{"task": "echo"}')
        yield pool
        pool.stop()


@pytest.mark.parametrize("case", CASES)
def test_with_a_server(case: str, real: Pool, address: str) -> None:
    shop, queue = task_shop.make("cases", address), real.queue
    queue.resume()
    with closing(shop.app):
        hold = lambda: queue.pause("takes")  # noqa: E731
        check(case, shop, bool, hold=hold, go=queue.resume, sleep=time.sleep)


@pytest.mark.parametrize("case", CASES)
def test_without_a_server(case: str) -> None:
    held: list[None] = []
    task_shop.events.clear()
    with testing.Pool(**BACKOFF) as pool:
        world = {"hold": lambda: held.append(None), "go": held.clear, "sleep": pool.advance}
        check(case, task_shop.make("cases"), lambda: None if held else pool.run_ready(), **world)


def test_the_clock_of_a_unit_test() -> None:
    shop = task_shop.make("clock")
    with testing.Pool() as pool:
        begun, first = pool.now, shop.echo.put(1)
        later, last = (shop.echo.options(delay=it).put(it) for it in ("3h", "3d"))
        pool.run_ready()
        pool.advance("2h")
        assert [job.state() for job in (first, later)] == ["done", "scheduled"]
        pool.advance("1h")
        assert later.state() == "waiting"
        pool.run()
        assert (first.result(), last.state(), (pool.now - begun).days) == (1, "done", 3)
        pool.advance("25h")
        with pytest.raises(ringway.NoSuchJob):
            last.state()
        job = shop.fails.put(7)
        assert job.result() == 8
        times = [failure.at for failure in job.details().errors]
        pauses = [after - before for before, after in pairwise(times)]
        assert all(
            it >= least - 0.01 for it, least in zip(pauses, [1, 2, 4, 8, 16, 30], strict=True)
        )


@pytest.mark.usefixtures("interrupts")
def test_ctrl_c_and_the_outcomes_of_pytest_end_a_unit_test() -> None:
    app = ringway.Tasks("interrupted")
    interrupted = app.task(name="interrupted")(lambda: signal.raise_signal(signal.SIGINT))
    failed: Any = app.task(name="failed")(lambda: pytest.fail("wrong"))
    for task, outcome in (interrupted, KeyboardInterrupt), (failed, pytest.fail.Exception):
        with testing.Pool(), pytest.raises(outcome):
            task.put().wait()
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
