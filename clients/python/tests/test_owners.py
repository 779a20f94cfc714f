"""Jobs, instances and schedules belong to the users who have made them."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
from operating import command, take
from pools import PATIENCE
from server import PROGRAM, serving, until

import ringway

REPLIES = "--take=ringway-replies", "--administer=ringway-replies"
PERMISSIONS = {
    "boss": ("--put=*", "--take=*", "--administer=*"),
    "ann": ("--put=*", *REPLIES),
    "bob": ("--put=*",),
    "leaver": ("--put=*", "--administer=*"),
    "gone": ("--put=*", "--administer=*"),
    "steady": ("--put=*", "--administer=*", "--messages-per-second=1"),
    "slow": ("--put=*", "--administer=*", "--bytes-per-second=1"),
}


@dataclass
class Users:
    """The clients of a server. ``ann`` and ``bob`` may only put into the queues of the tests."""

    file: Path
    flags_of_bob: tuple[str, str]
    """The address of the server, and the flag with his token."""
    boss: ringway.Client
    ann: ringway.Client
    bob: ringway.Client
    leaver: ringway.Client
    gone: ringway.Client
    steady: ringway.Client
    slow: ringway.Client


def token(file: Path, *words: str) -> str:
    return subprocess.check_output([PROGRAM, "token", f"--users={file}", *words], text=True).strip()


@pytest.fixture(scope="module")
def users(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Users]:
    folder = tmp_path_factory.mktemp("owners")
    file = folder / "users.toml"
    tokens = {name: token(file, "create", name, *flags) for name, flags in PERMISSIONS.items()}
    with serving(folder, "--users", str(file)) as address, ExitStack() as stack:
        clients = {
            name: stack.enter_context(ringway.connect(address, token=it))
            for name, it in tokens.items()
        }
        yield Users(file, (address, f"--token={tokens['bob']}"), **clients)


def test_a_user_who_may_only_put_has_only_its_own_jobs(users: Users, name: str) -> None:
    boss = users.boss.declare(name, track="1h")
    ann, bob = users.ann.open(name), users.bob.open(name)
    call = ann.call("x", timeout=PATIENCE, id="asked")
    take(boss).reply("for ann only")
    assert call.result() == b"for ann only"
    ann.put(id="later", delay=3600)
    bob.put(id="own")
    for job in map(bob.job, ["asked", "later"]):
        for request in (job.details, job.result, job.cancel, job.retry):
            with pytest.raises(ringway.NoSuchJob):
                request()
    assert [job.id for job in bob.jobs()] == ["own"]
    assert [job.id for job in ann.jobs()] == ["later", "asked"]
    assert {job.id: job.owner for job in boss.jobs()} == {
        "asked": "ann",
        "later": "ann",
        "own": "bob",
    }
    assert (
        ann.job("asked").result(PATIENCE) == boss.job("asked").result(PATIENCE) == b"for ann only"
    )
    assert ann.job("later").retry() == "waiting"
    assert ann.job("later").cancel() == boss.job("own").cancel() == "cancelled"


def test_the_id_of_another_user_is_refused(users: Users, name: str) -> None:
    users.boss.declare(name, track="1h")
    ann, bob = users.ann.open(name), users.bob.open(name)
    ann.put(id="order-7")
    assert ann.put(id="order-7").duplicate
    with pytest.raises(ringway.Conflict):
        bob.put(id="order-7")


def test_the_server_sets_the_owner(users: Users, name: str) -> None:
    boss = users.boss.declare(name)
    users.bob.open(name).put(id="job", headers={"ringway-owner": "ann"})
    assert take(boss).headers["ringway-owner"] == b"bob"
    with pytest.raises(ringway.NoSuchJob):
        users.ann.open(name).job("job").state()


def test_a_dead_job_keeps_its_owner(users: Users, name: str) -> None:
    boss = users.boss.declare(name, track="1h")
    ann, bob = users.ann.open(name), users.bob.open(name)
    ann.put(id="job")
    take(boss).fail("no paper", retry=False)
    assert ann.job("job").wait(PATIENCE).state == "dead"
    with pytest.raises(ringway.NoSuchJob):
        bob.job("job").retry()
    assert ann.job("job").retry() == "waiting"
    assert ann.job("job").details().owner == "ann"


@pytest.mark.parametrize("way", ["start", "put"])
def test_a_user_who_may_only_put_changes_only_its_own_instances(
    users: Users, name: str, way: str
) -> None:
    flow = users.boss.flow(name)
    flow.define("[approval]\nsignal = true\n[delivery]\nsignal = true")
    if way == "start":
        users.ann.flow(name).start(id="one")
    else:
        users.ann.open(f"{name}.flow").put(id="one")
    until(flow.runs, PATIENCE)
    own, foreign = users.ann.flow(name).run("one"), users.bob.flow(name).run("one")
    changes: list[Callable[[], None]] = [
        foreign.cancel,
        foreign.retry,
        lambda: foreign.complete("approval"),
    ]
    for change in changes:
        with pytest.raises(ringway.NoSuchInstance):
            change()
    with pytest.raises(ringway.Conflict):
        users.bob.flow(name).start(id="one")
    own.complete("approval", "by ann")
    own.cancel()
    state = flow.run("one").state()
    assert (state.state, state.steps[0].result) == ("cancelled", b"by ann")


def refusal(queue: ringway.Queue) -> str:
    return queue.schedules()[0].refused_reason or ""


def test_a_schedule_stops_visibly_when_its_owner_is_revoked(users: Users, name: str) -> None:
    queue = users.boss.declare(name)
    users.leaver.open(name).set_schedule("often", cron="* * * * * *", overlap=True)
    take(queue)
    token(users.file, "revoke", "leaver")
    until(lambda: "its owner leaver may no longer put" in refusal(queue), PATIENCE)
    queue.purge()
    assert queue.take(wait=1.5) == []
    queue.set_schedule("often", cron="* * * * * *", overlap=True)
    take(queue)
    queue.remove_schedule("often")


def test_a_revoked_owner_shows_before_the_next_run(users: Users, name: str) -> None:
    queue = users.boss.declare(name)
    users.gone.open(name).set_schedule("rare", cron="0 0 29 2 *")
    token(users.file, "revoke", "gone")
    until(lambda: "its owner gone may no longer put" in refusal(queue), PATIENCE)
    queue.set_schedule("rare", cron="0 0 29 2 *")
    assert refusal(queue) == ""


def test_the_schedules_of_an_owner_share_its_rate(users: Users, name: str) -> None:
    queue, names = users.boss.declare(name), ["a", "b", "c"]
    for it in names:
        users.steady.open(name).set_schedule(it, cron="* * * * * *", overlap=True)
    # The first runs may be a burst, which the rate allows.
    runs = [take(queue).headers["ringway-id"].decode()[0] for _ in range(7)]
    for it in names:
        queue.remove_schedule(it)
    assert sorted(set(runs[3:])) == names, runs


def test_a_schedule_counts_for_the_rates_of_its_owner(users: Users, name: str) -> None:
    queue, slow = users.boss.declare(name), users.slow.open(name)
    slow.set_schedule("often", "x" * 1000, cron="* * * * * *", overlap=True)
    until(lambda: refusal(queue), PATIENCE)
    with pytest.raises(ringway.QuotaExceeded):
        slow.put("x" * 1000)
    queue.remove_schedule("often")


def test_the_command_cancels_an_own_instance(users: Users, name: str) -> None:
    users.boss.flow(name).define("[a]\nsignal = true")
    users.bob.flow(name).start(id="own")
    address, login = users.flags_of_bob
    command(address, "flow", "cancel", "own", "--workflow", name, login)
    assert users.boss.flow(name).run("own").state().state == "cancelled"
