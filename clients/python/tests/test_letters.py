"""Dead letters that have no room, that belong to other groups, or whose ids were used again."""

from __future__ import annotations

import subprocess
from itertools import pairwise
from pathlib import Path

import pytest
from operating import client_fixture, command, take, wait_for_metric  # noqa: F401
from pools import PATIENCE
from server import PROGRAM, serving, until

import ringway
from ringway.blocking.source import Source


def kill(queue: Source, error: str = "no paper") -> None:
    take(queue).fail(error, retry=False)


def take_and_ack(queue: ringway.Queue) -> bytes:
    message = take(queue)
    message.ack()
    return bytes(message.payload)


def payloads(queue: Source) -> list[bytes]:
    """Takes and acknowledges all that is ready."""
    found = []
    while messages := queue.take():
        found += [bytes(it.payload) for it in messages]
        for message in messages:
            message.ack()
    return found


def with_full_letters(client: ringway.Client, name: str) -> tuple[ringway.Queue, ringway.Queue]:
    queue = client.declare(name, deliveries_max=1)
    letters = client.declare(f"{name}.dead", messages_max=1)
    letters.put("earlier")
    return queue, letters


@pytest.fixture
def far(request: pytest.FixtureRequest, client: ringway.Client, name: str) -> str:
    """The name of the queue in which the dead letters of `name` end up."""
    queue = client.declare(name)
    if not request.param:
        return f"{name}.dead"
    queue.alter(dead_letters=client.declare(f"{name}-failed").name)
    return f"{name}-failed"


def wait_for_letters(client: ringway.Client, name: str, count: int) -> None:
    until(lambda: client.open(name).stat()["messages"] == count, PATIENCE)


@pytest.mark.parametrize("end", ["fail", "nack"])
def test_a_job_ends_although_its_letter_has_no_room(
    client: ringway.Client, name: str, end: str
) -> None:
    queue, letters = with_full_letters(client, name)
    for payload in "a", "b":
        queue.put(payload, id=payload, key="customer")
    queue.put("behind", key="customer")
    for payload in "a", "b":
        message = take(queue)
        message.fail("no paper") if end == "fail" else message.nack()
        assert queue.job(payload).wait(PATIENCE).state == "dead"
    assert payloads(queue) == [b"behind"]
    with pytest.raises(ringway.Conflict, match="waits for room"):
        queue.job("a").retry()
    assert [take_and_ack(letters) for _ in range(2)] == [b"earlier", b"a"]
    until(lambda: queue.stat()["messages"] == 0, PATIENCE)
    assert queue.job("b").retry() == "waiting"
    assert payloads(queue) == [b"b"]


@pytest.mark.parametrize("of_queue", [False, True])
def test_an_expired_job_ends_although_its_letter_has_no_room(
    client: ringway.Client, name: str, of_queue: bool
) -> None:
    queue, letters = with_full_letters(client, name)
    queue.alter(dead_letter_expired=True, ttl=0.05 if of_queue else 600)
    for it in "a", "b":
        queue.put(it, id=it, key="customer", ttl=None if of_queue else 0.05)
    assert [queue.job(it).wait(PATIENCE).state for it in "ab"] == ["dead", "dead"]
    assert [take_and_ack(letters) for _ in range(3)] == [b"earlier", b"a", b"b"]
    assert (queue.stat()["messages"], queue.stat()["expired"]) == (0, 2)


def test_a_job_whose_letter_has_no_room_can_be_deleted(client: ringway.Client, name: str) -> None:
    queue, _ = with_full_letters(client, name)
    queue.put(id="job", key="customer")
    kill(queue)
    queue.job("job").delete()
    assert (queue.stat()["messages"], list(queue.jobs())) == (0, [])


def test_a_plain_message_that_waits_for_room_is_seen_and_keeps_its_error(tmp_path: Path) -> None:
    flags = "--data", str(tmp_path / "data")
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        queue, _ = with_full_letters(client, "jobs")
        queue.put("declined")
        kill(queue, "no funds")
    for _ in range(2):
        with serving(tmp_path, *flags) as address:
            wait_for_metric(address, "ringway_queue_pending_dead_letters", 1, queue="jobs")
            line = [PROGRAM, "queue", "redrive", "jobs", "--address", address]
            done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE)
            assert done.returncode == 1
            assert "1 message could not be redriven yet" in done.stderr
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        letters = client.open("jobs.dead")
        assert take_and_ack(letters) == b"earlier"
        assert take(letters).headers["ringway-error"] == b"no funds"


def test_an_expired_message_without_room_frees_its_key_and_stays_expired(
    client: ringway.Client, name: str
) -> None:
    queue, _ = with_full_letters(client, name)
    queue.alter(ttl=0.05, dead_letter_expired=True)
    queue.put("old", key="customer")
    until(lambda: queue.stat()["expired"] == 1, PATIENCE)
    queue.alter(ttl=3600)
    queue.put("fresh", key="customer")
    assert payloads(queue) == [b"fresh"]


def test_a_letter_without_room_outlasts_a_crash(tmp_path: Path) -> None:
    flags = "--data", str(tmp_path / "data")
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        queue, _ = with_full_letters(client, "jobs")
        queue.put("old", id="job", key="customer")
        kill(queue)
        queue.put("new", id="job", key="customer")
        queue.put("behind", key="customer")
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        queue, letters = client.open("jobs"), client.open("jobs.dead")
        assert [(it.state, it.replaced) for it in queue.jobs()] == [
            ("waiting", False),
            ("dead", True),
        ]
        assert payloads(queue) == [b"new", b"behind"]
        assert take_and_ack(letters) == b"earlier"
        until(lambda: queue.stat()["messages"] == 0, PATIENCE)
        assert queue.redrive(allow_partial=True).refused == 1
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        assert client.open("jobs").redrive(allow_partial=True).refused == 1
        client.open("jobs").job("job").delete()
        assert client.open("jobs.dead").stat()["messages"] == 0


@pytest.mark.parametrize("far", [False, True], indirect=True)
@pytest.mark.parametrize("verb", ["retry", "delete"])
def test_a_command_reaches_the_letters_of_all_groups(
    client: ringway.Client, name: str, far: str, verb: str
) -> None:
    queue = client.open(name)
    groups = [queue, queue.group("audit"), queue.group("mail")]
    queue.put("x", id="job")
    for group in groups:
        kill(group)
    wait_for_letters(client, far, 3)
    assert sorted(str(it.group) for it in queue.jobs(state="dead")) == ["audit", "default", "mail"]
    getattr(queue.job("job"), verb)()
    assert client.open(far).stat()["messages"] == 0
    assert list(queue.jobs(state="dead")) == []
    assert [payloads(it) for it in groups] == [[b"x"] * (verb == "retry")] * 3


@pytest.mark.parametrize("far", [False, True], indirect=True)
def test_a_death_in_another_group_is_found_after_the_job_is_done(
    client: ringway.Client, address: str, name: str, far: str
) -> None:
    queue = client.open(name)
    audit = queue.group("audit")
    queue.put("x", id="job")
    take(queue).ack()
    kill(audit, "no ledger")
    wait_for_letters(client, far, 1)
    (dead,) = queue.jobs()
    assert (dead.state, dead.group, dead.errors[0].error) == ("dead", "audit", "no ledger")
    assert "group audit" in command(address, "job", "ls", name)
    assert queue.job("job").retry() == "waiting"
    kill(audit, "no ink")
    wait_for_letters(client, far, 1)
    assert [(it.state, it.errors[0].error) for it in queue.jobs()] == [("dead", "no ink")]
    assert queue.job("job").retry() == queue.job("job").state() == "waiting"
    assert (payloads(queue), payloads(audit), list(queue.jobs())) == ([], [b"x"], [])


@pytest.mark.parametrize("far", [False, True], indirect=True)
def test_only_the_latest_job_of_an_id_is_redriven(
    client: ringway.Client, name: str, far: str
) -> None:
    queue = client.open(name)
    for count, payload in enumerate(["first", "second", "third"], 1):
        queue.put(payload, id="job")
        kill(queue)
        wait_for_letters(client, far, count)
    assert [it.replaced for it in queue.jobs()] == [False, True, True]
    assert queue.redrive(allow_partial=True).moved == 1
    assert payloads(queue) == [b"third"]
    # The queue does not track jobs, so it has forgotten that this one is done.
    assert queue.redrive(allow_partial=True).moved == 0
    with pytest.raises(ringway.Conflict, match="put again"):
        queue.job("job").retry()
    queue.job("job").delete()
    assert (client.open(far).stat()["messages"], list(queue.jobs())) == (0, [])


def test_the_job_of_another_tenant_replaces_no_letter(client: ringway.Client, name: str) -> None:
    queue = client.declare(name, track="1h")
    queue.put("a", id="daily", tenant="a")
    kill(queue)
    queue.put("b", id="daily", tenant="b")
    take(queue).ack()
    assert [(it.tenant, it.state) for it in queue.jobs()] == [("b", "done"), ("a", "dead")]
    assert queue.job("daily").retry() == "waiting"
    assert payloads(queue) == [b"a"]
    assert [(it.tenant, it.state) for it in queue.jobs()] == [("a", "done")]


def test_a_cancellation_outlasts_the_outcome(client: ringway.Client, name: str) -> None:
    queue = client.declare(name)
    audit = queue.group("audit")
    queue.put(id="job")
    kill(audit)
    assert queue.job("job").cancel() == "cancelled"
    with pytest.raises(ringway.MoveIncomplete, match="1 had to stay") as incomplete:
        queue.redrive()
    assert (incomplete.value.moved[:2], incomplete.value.fate) == ((0, 1), ringway.Fate.REFUSED)


def test_a_redrive_says_why_it_leaves_replaced_letters(
    client: ringway.Client, address: str, name: str
) -> None:
    queue = client.declare(name)
    for payload in ("old", "new"):
        queue.put(payload, id="job")
        kill(queue)
    line = [PROGRAM, "queue", "redrive", name, "--address", address]
    done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 1
    assert "whose jobs were cancelled or put again" in done.stderr
    assert payloads(queue) == [b"new"]


@pytest.mark.parametrize("is_done", [False, True])
@pytest.mark.parametrize("is_leased", [False, True])
def test_a_cancellation_reaches_a_letter_that_has_returned(
    client: ringway.Client, name: str, is_done: bool, is_leased: bool
) -> None:
    queue = client.declare(name)
    audit = queue.group("audit")
    queue.put(id="job")
    kill(audit)
    if is_done:
        take(queue).ack()
    assert queue.redrive().moved == 1
    leased = [take(audit)] if is_leased else []
    assert queue.job("job").cancel() == ("cancelling" if is_done and is_leased else "cancelled")
    for message in leased:
        message.nack()
    assert (queue.stat()["messages"], list(queue.jobs())) == (0, [])


def test_a_cancellation_keeps_a_letter_that_has_no_room(client: ringway.Client, name: str) -> None:
    queue, letters = with_full_letters(client, name)
    audit = queue.group("audit")
    queue.put("x", id="job")
    kill(audit)
    assert queue.job("job").cancel() == "cancelled"
    assert take_and_ack(letters) == b"earlier"
    wait_for_letters(client, letters.name, 1)
    assert [(it.state, it.replaced) for it in queue.jobs()] == [("dead", True)]


def test_a_full_queue_names_the_letters_that_fill_it(client: ringway.Client, name: str) -> None:
    queue, _ = with_full_letters(client, name)
    queue.alter(messages_max=1)
    queue.put(id="job")
    kill(queue)
    with pytest.raises(ringway.QueueFull, match="queue of dead letters"):
        queue.put()


def test_a_new_queue_knows_the_letters_of_its_name(client: ringway.Client, name: str) -> None:
    queue, ids = client.declare(name), [str(number) for number in range(300)]
    queue.put("replaced", id="0")
    kill(queue)
    queue.put_many([ringway.NewMessage(it.encode(), id=it) for it in ids])
    while messages := queue.take(100):
        queue.reject(messages)
    wait_for_letters(client, f"{name}.dead", len(ids) + 1)
    queue.delete()
    queue = client.declare(name)
    until(lambda: sorted(it.id for it in queue.jobs(limit=1000)) == sorted(ids), PATIENCE)
    assert client.open(f"{name}.dead").stat()["messages"] == len(ids)
    assert queue.job("0").retry() == "waiting"
    assert payloads(queue) == [b"0"]


def test_letters_stay_known_through_a_rename(
    client: ringway.Client, address: str, name: str
) -> None:
    """Some of these names belong to other partitions."""
    queue = client.declare(name)
    queue.put("x", id="job")
    kill(queue)
    names = [name, *(f"{name}-{number}" for number in range(6))]
    for old, new in pairwise(names):
        command(address, "queue", "rename", old, new)
        assert [(it.id, it.state) for it in client.open(new).jobs()] == [("job", "dead")]
    queue = client.open(names[-1])
    assert queue.job("job").retry() == "waiting"
    assert payloads(queue) == [b"x"]


def test_the_metrics_name_the_queue_of_the_letters(
    client: ringway.Client, address: str, name: str
) -> None:
    target = client.declare(f"{name}-failed").name
    client.declare(name, dead_letters=target)
    wait_for_metric(address, "ringway_queue_dead_letter_target", 1, queue=name, target=target)
