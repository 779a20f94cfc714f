"""A worker that puts the job which it holds gets Conflict, on whichever connection it does so."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from pools import PATIENCE, Pool
from server import PROGRAM, Proxy, until

import ringway
from ringway import Client, Conflict, NewMessage, PublishIncomplete, Queue

OWN = NewMessage("job", id="own")


@pytest.fixture
def client(one_port: str) -> Iterator[Client]:
    with ringway.connect(one_port) as client:
        yield client


@pytest.fixture
def other(one_port: str) -> Iterator[Client]:
    with ringway.connect(one_port) as client:
        yield client


@pytest.fixture
def jobs(client: Client, name: str) -> Queue:
    """A queue with the job. ``NAME.eu`` reaches only the queue ``NAME-next``."""
    jobs = client.declare(name, lease=600)
    jobs.bind(f"{name}.*/>")
    client.declare(f"{name}-next").bind(f"{name}.*")
    jobs.put_many([OWN])
    return jobs


def check(client: Client, name: str) -> None:
    """Each way to repeat the job fails, and the other uses of its id succeed."""
    jobs = client.open(name)
    ways: list[Callable[[], Any]] = [
        lambda: jobs.put("job", id="own"),
        lambda: jobs.put("job", headers={"ringway-id": "own"}),
        lambda: jobs.put_many(["new", OWN]),
    ]
    for way in ways:
        with pytest.raises(Conflict, match="holds the job"):
            way()
    with pytest.raises(PublishIncomplete):
        client.publish(f"{name}.eu/new.paid", OWN)
    assert jobs.put("job", id="own", keep_earlier=True).duplicate
    client.open(f"{name}-next").put_many([OWN])
    assert client.publish(f"{name}.eu", OWN).stored == 1
    assert jobs.stat()["puts"] == 1


def test_a_handler_of_a_group(other: Client, jobs: Queue) -> None:
    stop, outcomes, again = threading.Event(), [], NewMessage("job", dedup_id="own")

    def handle(_: ringway.Job) -> None:
        stop.set()
        with pytest.raises(Conflict) as refusal:
            other.open(jobs.name).put_many([again])
        outcomes.append(refusal)

    jobs.purge()
    group = jobs.group("audit")
    jobs.put_many([again])
    group.work(handle, attempts=1, stop=stop, drain=600)
    assert outcomes


@pytest.mark.parametrize("id", ["id", "dedup_id"])
def test_a_job_may_repeat_another_one_of_its_worker(client: Client, name: str, id: str) -> None:
    jobs, stop, both = client.declare(name, lease=600), threading.Event(), threading.Barrier(2)
    first, second = (
        NewMessage(it, id=it) if id == "id" else NewMessage(it, dedup_id=it) for it in "ab"
    )
    jobs.put_many([first, second])
    for _ in jobs.consume(prefetch=2):
        assert jobs.put_many([second]).duplicate
        break
    repeated = []

    def handle(job: ringway.Job) -> None:
        both.wait(PATIENCE)
        try:
            repeated.append(jobs.put_many([first if job.payload == b"b" else second]).duplicate)
        finally:
            both.wait(PATIENCE)
            stop.set()

    jobs.work(handle, concurrency=2, stop=stop, drain=600)
    assert repeated == [True, True]


def test_a_job_that_was_redriven(client: Client, other: Client, name: str) -> None:
    jobs, again = client.declare(name, lease=600), NewMessage("job", dedup_id="own")
    jobs.put_many([NewMessage("other", dedup_id="other"), again])
    jobs.take()[0].ack()
    jobs.take()[0].reject()
    until(lambda: (jobs.redrive(), jobs.stat()["ready"])[1] == 1)
    for message in jobs.consume():
        for queue in (jobs, other.open(name)):
            with pytest.raises(Conflict, match="holds the job"):
                queue.put_many([again])
            assert queue.put("other", dedup_id="other").duplicate
        message.ack()
        break


@pytest.mark.parametrize("id", ["0" * 1024, "1" * 1024, "a", "b", "c"], ids=lambda id: id[0])
@pytest.mark.parametrize("spread", [0, 2])
def test_a_taken_message_that_was_redriven(client: Client, name: str, spread: int, id: str) -> None:
    jobs = client.declare(name, lease=600, spread=spread)
    again = NewMessage("job", dedup_id=id)
    jobs.bind(name)
    jobs.put_many([again])
    jobs.take(wait=PATIENCE)[0].reject()
    until(lambda: (jobs.redrive(), jobs.stat()["ready"])[1] == 1)
    [message] = jobs.take(wait=PATIENCE)
    with pytest.raises(PublishIncomplete):
        client.publish(name, again)
    with pytest.raises(Conflict, match="holds the job"):
        jobs.put_many([again])
    message.ack()
    assert jobs.put_many([again]).duplicate


def test_a_queue_that_was_renamed(client: Client, other: Client, jobs: Queue) -> None:
    name, renamed = jobs.name, other.open(jobs.name)
    for message in jobs.consume():
        for number in count():
            with suppress(ringway.RingwayError):  # most names would move the leased message
                renamed.rename(f"{name}-{number}")
                break
        other.declare(name)
        for queue in (jobs, other.open(f"{name}-{number}")):
            with pytest.raises(Conflict, match="holds the job"):
                queue.put_many([OWN])
        message.ack()
        break


def test_a_handler_in_a_thread(client: Client, other: Client, jobs: Queue) -> None:
    stop = threading.Event()

    def handle(_: ringway.Job) -> None:
        stop.set()
        check(client, jobs.name)
        check(other, jobs.name)

    jobs.alter(track=600)
    jobs.work(handle, attempts=1, stop=stop, drain=600)
    jobs.job("own").result(PATIENCE)


@pytest.mark.parametrize("is_blocking", [False, True])
def test_an_async_handler(one_port: str, other: Client, jobs: Queue, is_blocking: bool) -> None:
    stop = threading.Event()

    async def handle(_: ringway.Job) -> None:
        stop.set()
        async with ringway.aio.connect(one_port) as own:
            with pytest.raises(Conflict):
                await (await own.open(jobs.name)).put_many([OWN])
        await asyncio.to_thread(check, other, jobs.name)

    async def work() -> None:
        async with ringway.aio.connect(one_port) as worker:
            await (await worker.open(jobs.name)).work(handle, attempts=1, stop=stop, drain=600)

    jobs.alter(track=600)
    jobs.work(handle, attempts=1, stop=stop, drain=600) if is_blocking else asyncio.run(work())
    jobs.job("own").result(PATIENCE)


def test_a_loop(client: Client, other: Client, jobs: Queue) -> None:
    for message in jobs.consume():
        check(client, jobs.name)
        check(other, jobs.name)
        with pytest.raises(Conflict):
            message.transfer(jobs, OWN)
        message.nack(600)
        break
    assert other.open(jobs.name).put_many([OWN]).duplicate, "the loop does not hold it any more"


@pytest.mark.parametrize("is_pushed", [False, True])
def test_a_message_counts_only_for_its_client(
    client: Client, other: Client, jobs: Queue, is_pushed: bool
) -> None:
    message = next(jobs.subscribe()) if is_pushed else jobs.take()[0]
    check(client, jobs.name)
    assert other.open(jobs.name).put_many([OWN]).duplicate
    message.ack()
    assert not jobs.put_many([OWN]).duplicate


def test_a_new_connection(proxy: Proxy, jobs: Queue) -> None:
    with ringway.connect(proxy.address) as worker:
        [message] = worker.open(jobs.name).take()
        proxy.break_connections()
        check(worker, jobs.name)
        message.ack()


def test_the_id_is_free_when_the_job_has_finished_in_its_own_group(
    other: Client, jobs: Queue
) -> None:
    jobs.group("audit")
    for message in other.open(jobs.name).open_group("audit").consume():
        with pytest.raises(Conflict):
            jobs.put_many([OWN])
        jobs.take()[0].ack()
        assert not jobs.put_many([OWN]).duplicate
        message.ack()
        break


@pytest.mark.parametrize("delay", [0, 0.02])
@pytest.mark.parametrize("spread", [0, 2])
def test_a_deduplication_id(
    client: Client, other: Client, name: str, delay: float, spread: int
) -> None:
    jobs, again = client.declare(name, lease=600, spread=spread), NewMessage("job", dedup_id="own")
    jobs.group("audit")
    jobs.put("job", dedup_id="own", delay=delay)
    for message in jobs.open_group("audit").consume():
        for queue in (jobs, other.open(name)):
            with pytest.raises(Conflict, match="holds the job"):
                queue.put_many([*(NewMessage("new", dedup_id=n) for n in "abcdef"), again])
        with pytest.raises(Conflict, match="holds the job"):
            message.transfer(jobs, again)
        message.ack()
        break
    assert jobs.put_many([again]).duplicate
    assert jobs.stat()["puts"] == 1


PROGRAM_THAT_REPEATS = """
import os, ringway, subprocess
from concurrent.futures import ThreadPoolExecutor

def outcome(call, *values):
    try:
        return type(call(*values)).__name__
    except (ringway.Conflict, ringway.PublishIncomplete):
        return "Refused"

def handle(job):
    own = ringway.NewMessage(job.payload, **{os.environ["ID"]: "own"})
    name = job.payload.decode()
    with ringway.connect() as client, ringway.connect(os.environ["ELSEWHERE"]) as elsewhere:
        put = client.open(name).put_many
        with ThreadPoolExecutor() as threads:
            in_thread = threads.submit(outcome, put, own).result()
        relayed = outcome(elsewhere.declare(name).put_many, own)
        flag = "--" + os.environ["ID"].replace("_", "-")
        words = [os.environ["PROGRAM"], "queue", "put", name, name, flag, "own"]
        assert "holds the job" in subprocess.run(words, capture_output=True, text=True).stderr
        return f"{outcome(put, own)} {in_thread} {outcome(client.publish, name, own)} {relayed}"
"""


@pytest.mark.parametrize("id", ["id", "dedup_id"])
def test_a_worker_process(
    client: Client, one_port: str, address: str, name: str, tmp_path: Path, id: str
) -> None:
    pool = Pool(client, one_port, name, tmp_path)
    pool.queue.alter(track=600)
    pool.queue.bind(name)
    pool.queue.put_many([NewMessage(name, id="own", dedup_id="own" if id != "id" else None)])
    pool.start(PROGRAM_THAT_REPEATS, ELSEWHERE=address, ID=id, PROGRAM=PROGRAM)
    try:
        assert pool.queue.job("own").result(PATIENCE) == b"Refused Refused Refused Placed"
    finally:
        pool.stop()
