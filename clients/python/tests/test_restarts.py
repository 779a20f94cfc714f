"""Each method works as the first call after a restart, in which the server loses its state."""

from __future__ import annotations

import asyncio
import gc
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from pools import Pool
from server import Server, until

import ringway


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path) as server:
        yield server


class Things:
    """The queues of a program before the restart."""

    def __init__(self, client: ringway.Client) -> None:
        self.client = client
        self.queue = client.declare("jobs", lease=7)
        self.other = client.declare("others")
        self.audit = self.queue.group("audit")
        self.queue.bind("news.*")
        self.pushed = client.declare("pushed").subscribe()
        self.audit_pushed = self.queue.group("pushed").subscribe()


CALLS: dict[str, Callable[[Any], Any]] = {
    "put": lambda t: t.queue.put(b"x").sequence == 0,
    "put large": lambda t: t.queue.put(bytes(100_000)).sequence == 0,
    "take": lambda t: t.queue.take() == [],
    "consume": lambda t: [*t.queue.consume(idle=0.1)] == [],
    "subscribe": lambda t: t.queue.subscribe(),
    "browse": lambda t: [*t.queue.browse()] == [],
    "describe": lambda t: t.queue.describe().options.lease == 7,
    "alter": lambda t: (t.queue.alter(ttl=5), t.queue.describe().options.lease) == (None, 7),
    "pause": lambda t: (t.queue.pause(), t.queue.describe().paused) == (None, "both"),
    "resume": lambda t: (t.queue.resume(), t.queue.describe().paused) == (None, "nothing"),
    "purge": lambda t: t.queue.purge() == 0,
    "stat": lambda t: t.queue.stat()["messages"] == 0,
    "groups": lambda t: {g.name for g in t.queue.groups()} == {"default", "audit", "pushed"},
    "group": lambda t: t.queue.group("another"),
    "bind": lambda t: t.queue.bind("other.*"),
    "unbind": lambda t: t.queue.unbind("news.*"),
    "remove": lambda t: t.queue.remove([1]) == (0, 1),
    "move": lambda t: t.queue.move(t.other).moved == 0,
    "request": lambda t: expect(ringway.DeadlineExceeded, t.queue.request, b"x", timeout=0.2),
    "publish": lambda t: t.queue.stat() and t.client.publish("news.eu", b"x").stored == 1,
    "group take": lambda t: t.audit.take() == [],
    "group consume": lambda t: [*t.audit.consume(idle=0.1)] == [],
    "group subscribe": lambda t: t.audit.subscribe(),
    "group pause": lambda t: (t.audit.pause(), t.audit.resume()),
    "group browse": lambda t: [*t.audit.browse()] == [],
    "rename": lambda t: (t.queue.rename("jobs"),),
    "delete": lambda t: t.other.delete() == 0,
    "pushed": lambda t: t.pushed.next(0.3) == [],
    "group pushed": lambda t: t.audit_pushed.next(0.3) == [],
    "credit": lambda t: (t.pushed.credit(5),),
}


def expect(error: type[Exception], call: Callable[..., Any], *values: Any, **named: Any) -> bool:
    with pytest.raises(error):
        call(*values, **named)
    return True


def test_each_call(server: Server) -> None:
    failed = {}
    for name, call in CALLS.items():
        with ringway.connect(server.address, timeout=10) as client:
            things = Things(client)
            server.restart()
            try:
                assert call(things)
            except Exception as error:
                failed[name] = repr(error)
        server.restart()
    assert failed == {}


def test_messages_from_before(server: Server) -> None:
    """Leases from before the restart have ended, and settling them affects no new message."""
    calls: list[Callable[[ringway.Message, ringway.Queue], Any]] = [
        lambda message, _: message.ack(),
        lambda message, _: message.nack(),
        lambda message, _: message.reject(),
        lambda message, _: message.extend(),
        lambda message, queue: message.transfer(queue, b"result"),
    ]
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs")
        results = client.declare("results")
        for call in calls:
            queue.put(b"old")
            [old] = queue.take()
            server.restart()
            queue.put(b"new")
            [new] = queue.take()
            with pytest.raises((ringway.LeaseLost, ringway.Stale)):
                call(old, results)
            assert queue.stat()["leased"] == 1
            assert results.stat()["ready"] == 0
            new.ack()


def test_groups_and_bindings_are_there_before_the_first_message(server: Server) -> None:
    """Messages that are put after a restart reach all groups and bindings of the program."""
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs")
        late = queue.group("late", start="latest")
        early = queue.group("early")
        queue.bind("news.*")
        server.restart()
        queue.put(b"1")
        client.publish("news.eu", b"2")
        for group in (early, late, queue):
            assert [message.payload for message in group.take(10)] == [b"1", b"2"]


def test_what_waits_goes_on(server: Server) -> None:
    """Takes, loops and subscriptions of a queue and of its groups, over a restart."""
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs")
        # The server numbers groups in the order of their creation, which differs after the restart.
        sources = [queue, queue.group("a"), queue.group("b"), queue.group("c")]
        found: list[tuple[int, str, bytes]] = []

        def take(number: int) -> None:
            [message] = sources[number].take(wait=30)
            message.ack()
            found.append((number, "take", message.payload))

        def consume(number: int) -> None:
            for message in sources[number].consume():
                found.append((number, "consume", message.payload))
                return

        def listen(number: int) -> None:
            with sources[number].subscribe(1) as pushed:
                message = next(pushed)
                message.ack()
                found.append((number, "listen", message.payload))

        threads = [
            threading.Thread(target=wait, args=(number,))
            for number in range(4)
            for wait in (take, consume, listen)
        ]
        for thread in threads:
            thread.start()
        time.sleep(0.5)
        server.restart()
        time.sleep(1)
        for number in range(6):
            queue.put(str(number))
        for thread in threads:
            thread.join(30)
        assert len(found) == 12, found


def test_with_asyncio(server: Server) -> None:
    async def run() -> None:
        async with ringway.aio.connect(server.address) as client:
            queue = await client.declare("jobs", lease=7)
            audit = await queue.group("audit")
            pushed = await audit.subscribe()
            waiting = asyncio.create_task(pushed.next(20))
            await asyncio.sleep(0.1)
            await asyncio.get_running_loop().run_in_executor(None, server.restart)
            await queue.put(b"x")
            [message] = await waiting
            await message.ack()
            assert (await queue.describe()).options.lease == 7

    asyncio.run(run())


def test_a_server_that_goes_before_the_queue_is_used(server: Server) -> None:
    """A call waits for the server, also if it is the first one to its shard."""
    for name in ("a", "b", "c", "d"):  # of both shards
        with ringway.connect(server.address) as client:
            queue = client.declare(name)
            server.stop()
            back = threading.Timer(0.3, server.start)
            back.start()
            try:
                assert queue.take() == []
            finally:
                back.join()


def test_a_loop_can_be_stopped_while_the_server_is_gone(server: Server) -> None:
    with ringway.connect(server.address) as client:
        loop = client.declare("jobs").consume()
        server.stop()
        threading.Timer(0.2, loop.stop).start()
        start = time.monotonic()
        assert list(loop) == []
        assert time.monotonic() - start < 5
        server.start()


def test_a_subscription_keeps_its_credit(server: Server) -> None:
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs")
        pushed = queue.subscribe(credit=1)
        pushed.credit(3)
        server.restart()
        queue.put_many([b"x"] * 5)
        next(pushed)
        until(lambda: queue.stat()["leased"] >= 3, 5)
        assert queue.stat()["leased"] == 3


def test_another_program_may_be_first_after_a_restart(server: Server) -> None:
    """Another program declares the queue first, with other options. Messages reach both
    programs."""
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        queue, theirs = client.declare("jobs", lease=5), other.declare("jobs", lease=5)
        audit, late = queue.group("audit"), queue.group("late", start="latest")
        theirs.alter(lease=9)
        their_audit = theirs.group("audit")
        their_audit.pause()
        server.restart()
        theirs.put(b"1")
        their_audit.resume()
        for group in (audit, late, queue):
            assert [message.payload for message in group.take(wait=1)] == [b"1"]
        assert queue.describe().options.lease == 9


def test_an_update_is_repeated_if_an_older_release_is_first(server: Server) -> None:
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        old = other.declare("jobs", lease=5, ttl=60)
        new = client.declare("jobs", lease=9, update=True)
        server.restart()
        options = [queue.describe().options for queue in (old, new)]
        assert [(it.lease, it.ttl) for it in options] == [(5, 60), (9, 60)]


def test_the_options_of_two_programs_return_together(server: Server) -> None:
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        theirs = other.declare("jobs", lease=120)
        server.ask("queue", "alter", "jobs", "--dedup=600s")
        jobs = client.declare("jobs", dedup=600)
        server.restart()
        theirs.put("early")
        assert [jobs.put("job", dedup_id="7").duplicate for _ in "12"] == [False, True]
        assert jobs.describe().options.lease == 120


@pytest.mark.parametrize("has_data", [False, True])
def test_restored_options_remove_no_message(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, has_data: bool
) -> None:
    flags = [f"--data={tmp_path / 'data'}"] * has_data
    with Server(tmp_path, *flags) as server, ringway.connect(server.address) as client:
        jobs = client.declare("jobs", messages_max=2, when_full="drop-oldest", ttl=0.2, lease=9)
        server.ask("queue", "rm", "jobs", "--yes")
        server.restart()
        with ringway.connect(server.address) as other:
            other.declare("jobs").put_many(["job"] * 5)
        time.sleep(0.3)
        jobs.put("job")
        options = jobs.describe().options
        assert (jobs.stat()["ready"], options.ttl, options.lease) == (6, 0, 30 if has_data else 9)
    left_out = ["ttl of the queue jobs is no longer 0.2", "messages_max of the queue jobs is no"]
    assert all(it in caplog.text for it in (["jobs was replaced"] if has_data else left_out))


def test_limits_return_if_they_remove_no_message(server: Server) -> None:
    limits: dict[str, Any] = {"ttl": 3600, "messages_max": 2}
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        jobs, theirs = client.declare("jobs", **limits), other.declare("jobs")
        server.restart()
        theirs.put_many(["job"] * 3)
        assert jobs.stat()["ready"] == 3
        assert other.declare("jobs", **limits).describe().options.ttl == 3600


@pytest.mark.parametrize("old_updates", [False, True])
@pytest.mark.parametrize("order", [1, -1], ids=["old first", "new first"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"ttl": 1}, {"ttl": 0}),
        ({"ttl": 1}, {"ttl": 3600}),
        (
            {"messages_max": 2, "when_full": "drop-oldest"},
            {"messages_max": 9, "when_full": "reject"},
        ),
    ],
)
def test_an_older_release_cannot_restore_options_that_keep_fewer_messages(
    server: Server, old_updates: bool, order: int, before: Any, after: Any
) -> None:
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        old = other.declare("jobs", update=old_updates, **before)
        new = client.declare("jobs", update=True, **after)
        server.restart()
        options = [queue.options() for queue in (old, new)[::order]][-1]
        assert {name: options[name] for name in after} == after


def test_the_default_group_stays_deleted(server: Server) -> None:
    with ringway.connect(server.address) as client:
        jobs = client.declare("jobs")
        audit = jobs.group("audit")
        jobs.open_group("default").delete()
        audit.pause()
        server.restart()
        assert [group.name for group in jobs.groups()] == ["audit"]
        jobs.group("default")
        server.restart()
        assert {group.name for group in jobs.groups()} == {"audit", "default"}


def test_the_last_change_of_a_client_counts_whichever_object_has_made_it(
    server: Server,
) -> None:
    with ringway.connect(server.address) as client:
        jobs, again = client.declare("jobs", ttl=60, lease=9), client.declare("jobs")
        client.open("jobs").alter(ttl=0)
        server.restart()
        options = again.describe().options
        assert (options.ttl, options.lease, jobs.describe().options) == (0, 9, options)


NEVER = "0 3 29 2 *"


def test_a_pause_is_no_declaration(server: Server) -> None:
    with ringway.connect(server.address) as client:
        jobs = client.declare("jobs")
        jobs.pause()
        jobs.group("later").pause()
        jobs.group("declared", paused=True)
        jobs.group("resumed", paused=True, single_active=True)
        jobs.open_group("resumed").resume()
        jobs.set_schedule("nightly", cron=NEVER)
        jobs.pause_schedule("nightly")
        server.restart()
        assert [it.paused for it in jobs.schedules()] == [False]
        assert jobs.describe().paused == "nothing"
        assert [it.name for it in jobs.groups() if it.paused] == ["declared"]
        assert [it.name for it in jobs.groups() if it.single_active] == ["resumed"]


@pytest.mark.parametrize("first_call", ["put", "open", "declare", "start", "unknown queue"])
def test_all_declarations_return_with_the_first_call(server: Server, first_call: str) -> None:
    """The program keeps no object of most of its queues."""
    with ringway.connect(server.address) as client:
        used = client.declare("used")
        client.declare("jobs", rate="5/s", lease=9, ttl=60).set_schedule("nightly", cron=NEVER)
        client.open("jobs").alter(rate="7/s")
        client.open("jobs").group("audit")
        client.open("jobs").bind("orders")
        client.flow("order").define("approve = { signal = true }")
        client.flow("order").set_schedule("yearly", cron=NEVER)
        client.flow("order").define("pay = { signal = true }")
        server.ask("queue", "alter", "jobs", "--concurrency=3")
        gc.collect()
        server.restart()
        calls: dict[str, Callable[[], object]] = {
            "put": lambda: used.put("job"),
            "open": lambda: client.open("jobs"),
            "declare": lambda: client.declare("jobs", lease=9),
            "start": lambda: client.flow("order").start(),
            "unknown queue": lambda: client.declare("new"),
        }
        calls[first_call]()
        with ringway.connect(server.address) as other:
            options = other.open("jobs").options()
            assert [options[it] for it in ("rate", "lease", "ttl")] == ["7/s", 9, 60]
            assert not options["concurrency"], "that was no declaration of this client"
            assert {it.name for it in other.open("jobs").groups()} == {"default", "audit"}
            assert other.publish("orders", "news").stored == 1
            assert {it.name for it in other.schedules()} == {"nightly", "yearly"}
            other.flow("order").start().signal("pay")


def test_a_newer_schedule_and_definition_stay(server: Server) -> None:
    def declare(client: ringway.Client, release: str) -> ringway.Flow:
        order = client.flow("order")
        order.define(f"{release} = {{ signal = true }}")
        order.set_schedule("nightly", release, cron=NEVER)
        return order

    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        order = declare(client, "old")
        server.restart()
        declare(other, "new")
        order.start().signal("new")
        assert [it.payload for it in order.schedules()] == [b"new"]


def test_what_the_client_has_removed_does_not_return(server: Server) -> None:
    with ringway.connect(server.address) as client:
        jobs = client.declare("jobs")
        jobs.set_schedule("removed", cron=NEVER)
        client.open("jobs").remove_schedule("removed")
        audit = jobs.group("audit")
        jobs.open_group("audit").delete()
        client.flow("order").define("approve = { signal = true }")
        client.open("order.flow").delete()
        server.restart()
        assert jobs.schedules() == []
        expect(ringway.NoSuchGroup, audit.take)
        assert [it.name for it in client.queues()] == ["jobs"]


@pytest.mark.parametrize("seen_by", ["open", "subscription", "successor"])
def test_other_queues_do_not_bring_back_one_whose_deletion_was_seen(
    server: Server, seen_by: str
) -> None:
    with ringway.connect(server.address) as client:
        used, deleted = client.declare("used"), client.declare("deleted")
        deleted.set_schedule("nightly", cron=NEVER)
        pushed = deleted.subscribe()
        server.ask("queue", "rm", "deleted", "--yes")
        if seen_by == "successor":
            server.ask("queue", "declare", "deleted")
            client.open("deleted")
        elif seen_by == "open":
            expect(ringway.NoSuchQueue, client.open, "deleted")
        else:
            expect(ringway.NoSuchQueue, pushed.next, 60)
        server.restart()
        used.put("job")
        assert [it.name for it in client.queues()] == ["used"]


def test_a_queue_that_was_restored_and_then_deleted_stays_deleted(server: Server) -> None:
    with ringway.connect(server.address) as client:
        used, deleted = client.declare("used"), client.declare("deleted")
        server.restart()
        used.put("job")
        server.ask("queue", "rm", "deleted", "--yes")
        expect(ringway.NoSuchQueue, deleted.put, "job")


def test_a_restored_rate_does_not_undo_a_later_alteration(server: Server) -> None:
    with ringway.connect(server.address) as client:
        jobs = client.declare("jobs", rate="5/s")
        server.restart()
        jobs.stat()
        server.ask("queue", "alter", "jobs", "--rate=1/s")
        assert client.declare("jobs", rate="5/s").controls().rate == "1/s"


def test_controls_return_if_another_program_is_first(server: Server) -> None:
    with ringway.connect(server.address) as client:
        jobs = client.declare("jobs", rate="5/s", track=60, lease=9)
        server.restart()
        server.ask("queue", "declare", "jobs", "--lease=7s")
        options = jobs.options()
        assert [options[it] for it in ("rate", "track", "lease")] == ["5/s", 60, 7]


@pytest.mark.parametrize("first_call", ["publish", "put"])
def test_the_successor_of_a_deleted_queue_keeps_its_own_setup(
    tmp_path: Path, first_call: str
) -> None:
    data = f"--data={tmp_path / 'data'}"
    with Server(tmp_path, data) as server, ringway.connect(server.address) as client:
        jobs = client.declare("jobs", ttl=60, update=True)
        jobs.bind("orders")
        jobs.group("audit")
        jobs.open_group("default").delete()
        jobs.pause()
        with ringway.connect(server.address) as other:
            other.open("jobs").delete()
            successor = other.declare("jobs")
            successor.group("billing")
            successor.put("kept")
            server.restart()
            if first_call == "publish":
                assert client.publish("orders", "news", allow_unheard=True).matched == 0
            jobs.put("new")
            assert [it.payload for it in successor.take(9)] == [b"kept", b"new"]
            assert [group.name for group in successor.groups()] == ["default", "billing"]
            assert (successor.describe().options.ttl, other.bindings()) == (0, [])


@pytest.mark.parametrize("call", ["put", "stat"])
@pytest.mark.parametrize("reconnects", [False, True])
def test_a_restart_does_not_restore_a_queue_whose_deletion_was_seen(
    server: Server, call: str, reconnects: bool
) -> None:
    with ringway.connect(server.address, idle=0.2 if reconnects else 600) as client:
        jobs = client.declare("jobs")
        twin = client.open("jobs")
        jobs.bind("orders")
        jobs.group("audit")
        jobs.pause("takes")
        with ringway.connect(server.address) as other:
            other.open("jobs").delete()
        if reconnects:
            disconnected(client)
        expect(ringway.NoSuchQueue, getattr(twin, call))
        server.restart()
        with ringway.connect(server.address) as other:
            fresh = other.declare("jobs")
            jobs.put("new")
            assert client.publish("orders", "news", allow_unheard=True).matched == 0
            assert [it.payload for it in fresh.take(9)] == [b"new"]
            assert [group.name for group in fresh.groups()] == ["default"]


def test_tasks_keep_results_in_the_successor_of_a_deleted_queue(tmp_path: Path) -> None:
    with Server(tmp_path, f"--data={tmp_path / 'data'}") as server:
        app = ringway.Tasks("jobs", address=server.address)
        task = app.task(name="nothing")(lambda: None)
        task.put()
        server.restart()
        with ringway.connect(server.address) as other:
            for _ in range(2):
                task.put()
                other.open("jobs").delete()
                successor = other.declare("jobs")  # as a pool does
                job = task.put()
                [message] = successor.take(9)
                message.ack()
                assert job.state() == "done"


def test_one_object_declares_and_another_binds_renames_or_deletes(server: Server) -> None:
    with ringway.connect(server.address) as client:
        _, renamed, deleted = (client.declare(name) for name in ("bound", "old", "deleted"))
        client.open("bound").bind("orders")
        new = client.open("old")
        new.rename("new")
        client.open("deleted").delete()
        server.restart()
        assert client.publish("orders", "news").matched == 1
        new.put("job")
        for queue in (renamed, deleted):
            with pytest.raises(ringway.NoSuchQueue):
                queue.put("job")


def test_a_waiting_consumer_leaves_the_options_to_the_application(server: Server) -> None:
    with ringway.connect(server.address) as client, client.declare("jobs").subscribe():
        until(lambda: client.open("jobs").stat()["subscriptions"], 30)
        with ringway.connect(server.address) as other:
            assert other.declare("jobs", lease=60).describe().options.lease == 60


def has_consumer(server: Server) -> bool:
    return any(it["consumers"] for it in server.ask("connection", "ls")["connections"])


def test_a_pool_that_is_first_leaves_the_options_to_the_application(
    server: Server, tmp_path: Path
) -> None:
    def restart() -> None:
        server.restart()
        pool.wait(lambda: has_consumer(server))

    with ringway.connect(server.address) as client:
        pool = Pool(client, server.address, "jobs", tmp_path)
        pool.queue.delete()
        jobs = client.declare("jobs", dedup=600)
        pool.start("def handle(job): pass")
        try:
            restart()
            assert [jobs.put("job", dedup_id="7").duplicate for _ in "12"] == [False, True]
            # Options that were chosen stay, and so do those under which a message was put.
            for is_used in (False, True):
                restart()
                with ringway.connect(server.address) as other:
                    other.open("jobs").put("job") if is_used else other.declare("jobs", lease=60)
                    with pytest.raises(ringway.Conflict):
                        other.declare("jobs", lease=90)
        finally:
            pool.stop()


@pytest.mark.parametrize("is_whole", [False, True])
def test_the_application_can_also_spread_that_queue(
    server: Server, tmp_path: Path, is_whole: bool
) -> None:
    with ringway.connect(server.address) as client:
        pool = Pool(client, server.address, "jobs", tmp_path)
        pool.queue.delete()
        if is_whole:  # the client restores a queue with all of its options
            jobs = client.declare("jobs", spread=2)
        pool.start("def handle(job): return job.payload")
        try:
            server.restart()
            pool.wait(lambda: has_consumer(server))
            jobs = jobs if is_whole else client.declare("jobs", spread=2)
            calls = [jobs.call(str(number), timeout=60) for number in range(4)]
            assert [call.result() for call in calls] == [b"0", b"1", b"2", b"3"]
            assert jobs.describe().parts == 2
        finally:
            pool.stop()


@pytest.mark.parametrize("group", ["default", "audit"])
def test_a_pool_that_still_waits_counts(server: Server, tmp_path: Path, group: str) -> None:
    def is_declared() -> bool:
        with suppress(ringway.NoSuchQueue, ringway.Conflict):
            client.open("jobs").stat()
            client.declare("jobs", lease=60)
            return True
        return False

    with ringway.connect(server.address) as client:
        pool = Pool(client, server.address, "jobs", tmp_path)
        pool.queue.delete()
        pool.start("import time; time.sleep(600)", "--drain=1s", f"--group={group}")
        try:
            pool.wait(is_declared)
        finally:
            pool.stop()


def test_a_restored_queue_still_has_strict_declarations(server: Server) -> None:
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs", rate="1/s", strict_declare=True)
        server.restart()
        queue.describe()
        with pytest.raises(ringway.Conflict, match="rate 1/s instead of 2/s"):
            client.declare("jobs", rate="2/s")


def test_threads_share_a_subscription_over_a_restart(server: Server) -> None:
    """One thread subscribes again after the restart, and all threads continue."""
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs")
        pushed = queue.subscribe(credit=4)
        found: list[bytes] = []

        def work() -> None:
            message = next(pushed)
            message.ack()
            found.append(message.payload)

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        server.restart()
        for number in range(4):
            queue.put(str(number))
        for thread in threads:
            thread.join(30)
        assert sorted(found) == [b"0", b"1", b"2", b"3"]
        assert queue.stat()["subscriptions"] == 1


def disconnected(client: ringway.Client) -> None:
    """Waits until an unused connection was closed, while the server continues."""
    until(lambda: client.state is ringway.State.IDLE, 10)


def test_a_deleted_queue_stays_deleted(address: str, name: str) -> None:
    """A new connection does not mean that the server was restarted."""
    with ringway.connect(address, idle=0.2) as client, ringway.connect(address) as admin:
        until(lambda: admin.stat()[0]["uptime_ms"] >= 1000, pause=0.1)
        queue = client.declare(name)
        own = client.declare(f"{name}-own")
        admin.open(name).delete()
        disconnected(client)
        own.delete()
        for gone in (queue, own, queue):
            with pytest.raises(ringway.NoSuchQueue):
                gone.put(b"x")
        assert admin.queues(name) == []
        admin.declare(name)
        queue.put(b"it is there again")


def test_a_group_that_another_program_changed(address: str, name: str) -> None:
    """After a lost connection the client restores neither old flags of a group nor a deleted
    group."""
    with ringway.connect(address, idle=0.2) as client, ringway.connect(address) as admin:
        queue = client.declare(name)
        group, gone = queue.group("audit"), queue.group("gone")
        queue.put(b"x")
        theirs = admin.open(name)
        audit = theirs.open_group("audit")
        audit.pause()
        theirs.open_group("gone").delete()
        disconnected(client)
        assert group.take() == []
        with pytest.raises(ringway.NoSuchGroup):
            gone.take()
        audit.resume()
        assert len(group.take()) == 1


def test_a_client_that_only_publishes_restores_its_bindings(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    with ringway.connect(server.address) as client, ringway.connect(server.address) as other:
        for name in ("kept", "unbound", "deleted"):
            client.declare(name).bind("news.*")
        client.open("unbound").unbind("news.*")
        client.open("deleted").delete()
        other.declare("opened")
        client.open("opened").bind("news.*")
        server.stop()
        until(lambda: ringway.State.READY not in (client.state, other.state))
        server.start()
        assert client.publish("news.eu", "x").stored == 1
        assert "opened gets no published messages" in caplog.text
        other.declare("opened")
        assert client.publish("news.eu", "x").stored == 2


def test_a_handle_does_not_take_a_new_job_for_one_that_a_restart_has_lost(server: Server) -> None:
    with ringway.connect(server.address) as client:
        queue = client.declare("jobs", track=60)
        lost = queue.job(f"@{queue.put(b'lost').sequence}")
        assert lost.state() == "waiting"
        server.restart()
        queue.stat()
        new = queue.job(f"@{queue.put(b'new').sequence}")
        assert new.id == lost.id
        for call in lost.wait, lost.cancel, lost.details:
            expect(ringway.NoSuchJob, call)
        assert new.state() == "waiting"


@pytest.mark.parametrize("workers", [1, 2])
def test_a_job_after_a_start_from_a_backup_does_not_get_the_outcome_of_a_lost_one(
    tmp_path: Path, workers: int
) -> None:
    """A free worker gets the new job while the lost one runs. Otherwise an outcome is kept."""
    data, backup = tmp_path / "data", tmp_path / "backup"
    begun, gate, stop = threading.Event(), threading.Event(), threading.Event()

    def handle(job: ringway.Job) -> bytes:
        begun.set()
        assert job.payload == b"new" or gate.wait(60)
        return job.payload

    with (
        Server(tmp_path, f"--data={data}") as server,
        ringway.connect(server.address) as client,
        ThreadPoolExecutor() as threads,
    ):
        queue = client.declare("jobs", track=60)
        subprocess.check_call([server.program, "data", "backup", data, backup])
        threads.submit(queue.work, handle, concurrency=workers, stop=stop)
        try:
            queue.put(b"lost")
            assert begun.wait(60)
            server.stop()
            shutil.rmtree(data)
            backup.rename(data)
            server.start()
            queue.stat()
            new = queue.job(f"@{queue.put(b'new').sequence}")
            if workers == 1:
                gate.set()
            assert new.result(60) == b"new"
        finally:
            gate.set()
            stop.set()
