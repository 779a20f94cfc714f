"""Each caller gets the result or the error of its job, whatever happens on the way."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from server import (
    PROGRAM,
    Proxy,
    address_of,
    free_port,
    serving,
    start_cluster,
    until,
)

import ringway
from ringway import JobFailed, Message, NewMessage, Queue
from ringway.core import question
from ringway.core.deadline import Deadline
from ringway.core.link import Link
from ringway.core.parts import Parts
from ringway.core.ticket import Callback, Ticket

LONG = bytes(range(256)) * 1000
"""A result in several parts, which is no text."""


@pytest.fixture
def client(one_port: str) -> Iterator[ringway.Client]:
    with ringway.connect(one_port) as client:
        yield client


def job_of(jobs: Queue) -> Message:
    [job] = jobs.take(wait=20, lease=600)
    return job


def replies_of(client: ringway.Client, job: Message) -> Queue:
    return client.open(job.headers["ringway-reply-to"].decode())


def part(
    job: Message, payload: str, kind: str | None = None, ttl: float | None = None
) -> NewMessage:
    headers = {"ringway-correlation": job.headers["ringway-correlation"]}
    headers |= {"ringway-part": kind.encode()} if kind else {}
    return NewMessage(payload, headers=headers, ttl=ttl)


def test_progress_and_long_results_pass_unchanged(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    with ThreadPoolExecutor() as threads:
        call = jobs.call(b"\xff\x00", headers={"raw": b"\xfe"}, session=b"\xfd")
        job = job_of(jobs)
        assert (job.payload, job.headers["raw"]) == (b"\xff\x00", b"\xfe")
        job.progress(b"\x80")
        with pytest.raises(ringway.TooLarge):
            job.reply(bytes(1 << 20))
        job.reply(LONG)
        assert list(call) == [ringway.Part(b"\x80", False), ringway.Part(LONG, True)]

        request = threads.submit(jobs.request, "x")
        job = job_of(jobs)
        job.progress("half")
        job.reply(LONG)
        assert request.result() == LONG


@pytest.mark.parametrize("cause", ["fail", "reject", "nack", "lease"])
def test_a_failure_reaches_every_caller(one_port: str, name: str, cause: str) -> None:
    with ringway.connect(one_port) as client, ThreadPoolExecutor() as threads:
        jobs = client.declare(name, deliveries_max=1)
        call = jobs.call("x")
        waits = [threads.submit(call.result), threads.submit(call.result)]
        waits.append(threads.submit(jobs.request, "x"))
        for _ in range(2):
            [job] = jobs.take(wait=20, lease=0.05 if cause == "lease" else 600)
            if cause == "fail":
                job.fail("no such user")
            elif cause != "lease":
                getattr(job, cause)()
        for wait in waits:
            with pytest.raises(JobFailed, match="no such user" if cause == "fail" else "."):
                wait.result()
    with pytest.raises(JobFailed):
        call.result()


def test_a_failure_reaches_a_workflow(client: ringway.Client, name: str) -> None:
    jobs, flow = client.declare(name), client.flow(name)
    flow.define(f"[only]\nqueue = '{name}'")
    run = flow.start(b"\xff")
    job_of(jobs).fail("no such user", retry=False)
    state = run.wait(20)
    assert state.state == "failed" and "no such user" in str(state.stuck)
    run.retry()
    job = job_of(jobs)
    job.reply(job.payload + b"\x00\xfe")
    assert run.wait(20).result == b"\xff\x00\xfe"


def test_a_cancelled_wait_loses_no_part(one_port: str, client: ringway.Client, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(one_port) as caller:
            call = await (await caller.declare(name)).call("x")
            job = await asyncio.to_thread(job_of, client.open(name))
            replies = replies_of(client, job)
            replies.put_many([part(job, "be", "more")])
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(call.result(), 0.1)
            replies.put_many([part(job, "gin")])
            assert await call.result() == b"begin"

    asyncio.run(run())


def test_a_job_that_ran_twice_has_one_result(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    call = jobs.call("x")
    job = job_of(jobs)
    twice = [part(job, "a", "more"), part(job, "b"), part(job, "c", "more"), part(job, "d")]
    replies_of(client, job).put_many([*twice, part(job, "late", "failed")])
    assert call.result() == call.result() == b"ab"


def test_a_part_that_comes_late_keeps_its_place(
    client: ringway.Client, proxy: Proxy, name: str
) -> None:
    jobs = client.declare(name)
    with ringway.connect(proxy.address) as caller:
        call = caller.open(name).call("x")
        job = job_of(jobs)
        replies = replies_of(client, job)
        replies.pause("takes")
        replies.put_many([part(job, "a", "more")])
        # A take stands for a subscription whose connection has broken unnoticed.
        proxy.drop_replies = True
        proxy.break_connections()
        until(lambda: replies.stat()["subscriptions"] == 0)
        replies.resume()
        [held] = replies.take(lease=600)
        replies.put_many([part(job, "b", "more"), part(job, "c")])
        proxy.break_connections(drop_replies=False)
        until(lambda: replies.stat()["messages"] == 1)
        held.nack()
        assert call.result() == b"abc"


def test_an_answer_that_is_gone_delays_no_other(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    call = jobs.call("x")
    job = job_of(jobs)
    replies = replies_of(client, job)
    replies.pause("takes")
    replies.put("for another call")
    replies.purge()
    replies.resume()
    job.reply("result")
    assert call.result() == b"result"


def test_a_deleted_reply_queue_is_declared_again(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    call, begun = jobs.call("x"), jobs.call("y")
    job, other = job_of(jobs), job_of(jobs)
    replies = replies_of(client, job)
    replies.put_many([part(other, "a", "more")])
    until(lambda: replies.stat()["messages"] == 0)
    replies.delete()
    with pytest.raises(ringway.ConnectionLost, match="part of the result"):
        begun.result()
    job.reply("result")
    assert call.result() == b"result"


@pytest.mark.parametrize("dedup", [0, 600])
def test_a_put_without_a_reply_is_repeated_and_stored_once(
    client: ringway.Client, proxy: Proxy, name: str, dedup: int
) -> None:
    jobs = client.declare(name, dedup=dedup)
    with ringway.connect(proxy.address) as caller:
        queue = caller.open(name)
        queue.call("opens the reply queue")
        job_of(jobs).ack()
        proxy.drop_replies_after = b"loses its reply"
        call = queue.call("loses its reply")
        job = job_of(jobs)
        proxy.drop_replies_after = None
        proxy.break_connections(drop_replies=False)
        # A call that has its result no longer repeats its put.
        until(lambda: jobs.stat()["duplicates"] == 1)
        job.reply("result")
        assert call.result() == b"result"
        assert queue.stat()["messages"] == 0


def test_a_call_fails_if_its_queue_would_not_know_a_repeat(
    client: ringway.Client, proxy: Proxy, name: str
) -> None:
    jobs = client.declare(name, dedup=0.001)
    with ringway.connect(proxy.address) as caller:
        queue = caller.open(name)
        queue.call("opens the reply queue")
        job_of(jobs).ack()
        proxy.drop_replies_after = b"loses its reply"
        call = queue.call("loses its reply")
        job_of(jobs)
        proxy.drop_replies_after = None
        proxy.break_connections(drop_replies=False)
        with pytest.raises(ringway.ConnectionLost) as lost:
            call.result()
        assert (lost.value.fate, jobs.stat()["puts"]) == (ringway.Fate.UNKNOWN, 2)


@pytest.mark.parametrize("spread", [0, 2])
@pytest.mark.parametrize("ids", [["a"], ["a", "b"], ["a", None], ["ringway-after-0-a"]])
def test_a_put_is_repeated_if_any_queue_remembers_its_ids(
    client: ringway.Client, proxy: Proxy, name: str, ids: list[str | None], spread: int
) -> None:
    jobs = client.declare(name, spread=spread)
    with ringway.connect(proxy.address) as producer, ThreadPoolExecutor() as threads:
        queue = producer.open(name)
        proxy.drop_replies_after = b"loses its reply"
        put = threads.submit(
            lambda: (
                queue.put_many(NewMessage("loses its reply", dedup_id=id) for id in ids)
                if len(ids) > 1
                else queue.put("loses its reply", dedup_id=ids[0])
            )
        )
        until(lambda: jobs.stat()["ready"] == len(ids))
        proxy.drop_replies_after = None
        proxy.break_connections(drop_replies=False)
        if ids[-1] in ("a", "b"):
            assert put.result().duplicate
        else:
            assert isinstance(put.exception(), ringway.ConnectionLost)
        assert jobs.stat()["ready"] == len(ids)


def test_the_job_of_a_call_can_be_redriven(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    jobs.call("x", timeout=600)
    job_of(jobs).reject()
    until(lambda: jobs.redrive().moved)
    assert job_of(jobs).payload == b"x"


def test_calls_and_waits_survive_a_restart(tmp_path: Path) -> None:
    flags, port = ("--data", str(tmp_path / "data")), free_port()
    with ringway.connect(f"127.0.0.1:{port}") as client, ThreadPoolExecutor() as threads:
        with serving(tmp_path, *flags, port=port):
            jobs, flow = client.declare("jobs"), client.flow("flow")
            flow.define("[only]\nqueue = 'jobs'")
            run = threads.submit(flow.start().wait, 50)
            step = job_of(jobs)
            request = threads.submit(jobs.request, "fails")
            failing = job_of(jobs)
            call = jobs.call("succeeds")
            job = job_of(jobs)
        later = threads.submit(jobs.request, "during the outage")
        with serving(tmp_path, *flags, port=port):
            step.reply("step")
            failing.fail("no such user", retry=False)
            job.reply(LONG)
            job_of(jobs).reply("later")
            assert (call.result(), later.result(), run.result().result) == (LONG, b"later", b"step")
            assert isinstance(request.exception(), JobFailed)
            client.close()


def test_a_call_fails_when_a_restart_loses_its_job(tmp_path: Path) -> None:
    port = free_port()
    with ringway.connect(f"127.0.0.1:{port}") as client:
        with serving(tmp_path, port=port):
            jobs = client.declare("jobs")
            call = jobs.call("x", timeout=50)
            job_of(jobs)
        with serving(tmp_path, port=port):
            with pytest.raises(ringway.ConnectionLost):
                call.result()
            call = jobs.call("y")
            job_of(jobs).reply("result")
            assert call.result() == b"result"
            client.close()


def test_a_call_survives_a_failover(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        client = stack.enter_context(ringway.connect(address_of(hosts)))
        jobs = client.declare("jobs", dedup=600)
        call = jobs.call("before", timeout=50)
        job = job_of(jobs)
        hosts[0].stop()
        later = jobs.call("after", timeout=50)
        job.reply(LONG)
        job_of(jobs).reply("later")
        assert (call.result(), later.result()) == (LONG, b"later")


def test_a_worker_needs_only_the_permission_to_take(tmp_path: Path) -> None:
    users = str(tmp_path / "users.toml")

    def token(user: str, rights: str) -> str:
        command = [PROGRAM, "token", "create", user, *rights.split(), "--users", users]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    replies = "--administer ringway-replies --take ringway-replies"
    tokens = token("caller", f"--administer jobs --put jobs {replies}"), token("w", "--take jobs")
    with (
        serving(tmp_path, "--users", users) as address,
        ringway.connect(address, token=tokens[0]) as caller,
        ringway.connect(address, token=tokens[1]) as worker,
    ):
        call = caller.declare("jobs").call("x")
        with worker.open("jobs").subscribe() as pushed:
            job = next(pushed)
            job.progress("half")
            job.reply("result")
        assert [part.payload for part in call] == [b"half", b"result"]


def test_an_answer_for_a_caller_that_is_gone_is_dropped(client: ringway.Client, name: str) -> None:
    jobs = client.declare(name)
    jobs.put("x", headers={"ringway-reply-to": "ringway-replies/gone"})
    job_of(jobs).reply("result")
    assert jobs.stat()["messages"] == 0


def test_a_reply_to_a_plain_message_is_refused(client: ringway.Client, name: str) -> None:
    (queue := client.declare(name)).put(b"tea")
    message = queue.take()[0]
    with pytest.raises(ringway.InvalidArgument, match="asks for no answer") as refused:
        message.reply(b"x")
    assert isinstance(refused.value, ValueError)
    assert not message.settled


def test_a_held_job_ends_with_its_call(address: str, name: str) -> None:
    async def story(watched: Queue) -> None:
        async def reach(figure: str, value: int) -> None:
            await asyncio.to_thread(until, lambda: watched.stat()[figure] == value)

        async with ringway.aio.connect(address) as client:
            jobs = await client.open(name)
            await jobs.put("first")
            early, late = (asyncio.create_task(jobs.request(it, timeout=600)) for it in "ab")
            await reach("held_puts", 2)
            early.cancel()
            await reach("held_puts", 1)
            await (await jobs.take())[0].ack()
            await reach("ready", 1)
            assert [message.payload for message in watched.browse()] == [b"b"]
            late.cancel()
            await reach("ready", 0)

    with ringway.connect(address) as client:
        jobs = client.declare(name, messages_max=1, when_full="hold", wait_max=600)
        asyncio.run(story(jobs))
        jobs.put("first")
        with pytest.raises(ringway.DeadlineExceeded):
            jobs.request("late", timeout=0.2)
        until(lambda: jobs.stat()["held_puts"] == 0)
        job_of(jobs).ack()
        call = jobs.call("in time")
        job = job_of(jobs)
        job.reply(job.payload)
        assert call.result() == b"in time"


def test_a_repeated_put_has_the_time_that_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(question, "STALE_SECONDS", 0)
    deadline = Deadline(600, 0)
    terms = deadline, Parts(False), ringway.Options()
    put = question.Question("replies", b"1", 1, NewMessage(), *terms).put
    monkeypatch.setattr(Deadline, "left", lambda _: 7)
    assert Link().send(Ticket(put, Callback()), 0).endswith(NewMessage(ttl=7.001).record())
