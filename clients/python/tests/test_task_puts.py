"""The put of a task stores its job once, despite lost replies, restarts and failovers."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from pools import PATIENCE
from server import (
    PROGRAM,
    Proxy,
    Server,
    address_of,
    free_port,
    serving,
    start_cluster,
    until,
)

import ringway
from ringway import testing

MARK = b'"task": "mail"'
"""Only the put of a job has these bytes."""


def mail_of(queue: str, address: str, **arguments: Any) -> Any:
    arguments.setdefault("timeout", PATIENCE)
    return ringway.Tasks(queue, address, **arguments).task(name="mail")(lambda number=0: None)


class Gate(Proxy):
    """Stops the next put of a job, so that the test decides what becomes of it."""

    def __init__(self, target: str) -> None:
        self.is_armed = False
        self.stopped: list[tuple[socket.socket, socket.socket, bytes]] = []
        super().__init__(target)

    def forward(self) -> None:
        """Lets the server answer the put. The client never gets the reply."""
        _, server, request = self.stopped[0]
        server.sendall(request)
        until(lambda: self.dropped, PATIENCE)

    def resume(self) -> None:
        """Lets the connection continue, as after a delay of the network."""
        client, server, request = self.stopped.pop()
        server.sendall(request)
        threading.Thread(target=self._carry, args=(client, server, False), daemon=True).start()

    def cut(self) -> None:
        """Ends the connection for the client only."""
        self.stopped[0][0].shutdown(socket.SHUT_RDWR)

    def _carry(self, source: socket.socket, sink: socket.socket, is_answer: bool) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if self.is_armed and MARK in data:
                    self.is_armed = False
                    self.kept += source, sink
                    return self.stopped.append((source, sink, data))
                if any(sink is client for client, _, _ in self.stopped):
                    self.dropped += len(data)
                else:
                    sink.sendall(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()


class World:
    """A task behind a gate, and its queue without one."""

    def __init__(self, gate: Gate, queue: ringway.Queue, **arguments: Any) -> None:
        self.gate, self.queue = gate, queue
        self.mail = mail_of(queue.name, gate.address, heartbeat=3600, **arguments)

    def put(self, meanwhile: Callable[[], object], **options: Any) -> Any:
        """Puts a job, whose connection breaks after ``meanwhile``."""
        self.gate.is_armed = True
        with ThreadPoolExecutor(1) as thread:
            put = thread.submit(self.mail.options(**options).put)
            until(lambda: self.gate.stopped or put.done(), PATIENCE)
            meanwhile()
            self.gate.cut()
            return put.result()

    def finish(self) -> None:
        [message] = self.queue.take(wait=PATIENCE)
        message.ack()

    def store_and_finish(self) -> None:
        self.gate.forward()
        self.finish()

    def stored(self) -> int:
        return self.queue.stat()["puts"]


Make = Callable[..., World]


@pytest.fixture
def make(one_port: str, name: str) -> Iterator[Make]:
    with ExitStack() as stack:
        client = stack.enter_context(ringway.connect(one_port))
        gate = stack.enter_context(closing(Gate(one_port)))

        def make(track: str | None = "1d", **options: Any) -> World:
            world = World(gate, client.declare(name, **options), track=track)
            stack.enter_context(closing(world.mail.app))
            return world

        yield make


@pytest.mark.parametrize("id", ["random", "new", "used before"])
@pytest.mark.parametrize("fate", ["lost", "stored", "finished"])
@pytest.mark.parametrize("dedup", [0, 600], ids=["tracked", "deduplicated"])
def test_a_put_without_a_reply_is_stored_once(make: Make, dedup: int, fate: str, id: str) -> None:
    world = make(None if dedup else "1d", dedup=dedup)
    if id == "used before":
        world.mail.options(id=id).put()
        world.finish()
    before = world.stored()
    events = {"stored": world.gate.forward, "finished": world.store_and_finish}
    job = world.put(events.get(fate, bool), id=None if id == "random" else id)
    assert (job.duplicate, world.stored() - before) == (False, 1)
    assert [message.id for message in world.queue.take(9)] == [job.id] * (fate != "finished")


@pytest.mark.parametrize("id", [None, "used before"])
def test_a_put_that_arrives_after_its_repeat_has_finished_is_refused(make: Make, id: Any) -> None:
    world = make()
    world.mail.options(id=id).put()
    world.finish()
    job = world.put(bool, id=id)
    world.finish()
    world.gate.forward()
    assert (job.state(), world.stored()) == ("done", 2)


@pytest.mark.parametrize("finishes", [False, True])
def test_a_duplicate_without_a_reply_stays_one(make: Make, finishes: bool) -> None:
    world = make()
    world.mail.options(id="one").put()
    job = world.put(world.store_and_finish if finishes else world.gate.forward, id="one")
    assert (job.duplicate, world.stored()) == (True, 1)


def test_the_job_of_another_task_is_not_taken_for_the_put(make: Make) -> None:
    world = make()
    with pytest.raises(ringway.Conflict) as raised:
        world.put(lambda: world.queue.put(id="one", headers={"ringway-task": "ship"}), id="one")
    assert (raised.value.job_id, world.stored()) == ("one", 1)


def test_a_put_replaces_an_outcome_that_appears_on_its_way(make: Make) -> None:
    world = make()
    world.gate.is_armed = True
    with ThreadPoolExecutor(1) as thread:
        put = thread.submit(world.mail.options(id="export").put)
        until(lambda: world.gate.stopped, PATIENCE)
        world.queue.put(id="export")
        world.finish()
        world.gate.resume()
        assert (put.result().duplicate, put.result().state()) == (False, "waiting")


def test_a_queue_without_a_memory_gets_no_second_put(make: Make) -> None:
    world = make(None)
    with pytest.raises(ringway.ConnectionLost, match="--track 1d") as raised:
        world.put(world.store_and_finish)
    error = raised.value
    assert error.job_id and error.job_id in str(error)
    assert (error.fate, world.stored()) == (ringway.Fate.UNKNOWN, 1)


def test_a_queue_without_a_memory_knows_an_unfinished_job(make: Make) -> None:
    world = make(None)
    assert (world.put(world.gate.forward).state(), world.stored()) == ("waiting", 1)


def test_errors_have_the_id_of_the_job(make: Make) -> None:
    world = make()
    world.queue.pause("puts")
    with pytest.raises(ringway.Paused, match=r"\(job one\)$") as refused:
        world.mail.options(id="one").put()
    assert (refused.value.job_id, refused.value.fate) == ("one", ringway.Fate.REFUSED)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        mail = mail_of("mails", f"127.0.0.1:{unused.getsockname()[1]}", connect_timeout=0.2)
        with closing(mail.app), pytest.raises(ringway.Unreachable) as absent:
            mail.options(id="two").put()
    assert (absent.value.job_id, absent.value.fate) == ("two", ringway.Fate.NOT_SENT)


@contextmanager
def producing(address: str) -> Iterator[Callable[[], None]]:
    """Threads put jobs, and one finishes them. Yields a function that waits for further puts."""
    mail, ids, is_over = mail_of("mails", address), list[str](), threading.Event()
    sequences: dict[str | None, set[int]] = {}

    def produce(number: int) -> None:
        while not is_over.is_set():
            job = mail.options(id=os.urandom(8).hex() if number % 2 else None).put()
            assert not job.duplicate
            ids.append(job.id)

    def consume() -> None:
        while not is_over.is_set() or not set(ids) <= sequences.keys():
            with suppress(ringway.RingwayError):
                messages = queue.take(100, wait=0.1, lease=2)
                for message in messages:
                    sequences.setdefault(message.id, set()).add(message.sequence)
                queue.ack(messages)

    def progress() -> None:
        wanted = len(ids) + 30
        until(lambda: len(ids) >= wanted or any(it.done() for it in producers), PATIENCE)

    with ringway.connect(address) as client, closing(mail.app), ThreadPoolExecutor(5) as threads:
        queue = client.declare("mails")
        producers = [threads.submit(produce, number) for number in range(4)]
        consumer = threads.submit(consume)
        try:
            yield progress
        finally:
            is_over.set()
        for thread in (*producers, consumer):
            thread.result()
        # Each message that is stored takes the next sequence.
        assert mail.put().details().sequence == len(ids)
    assert all(len(found) == 1 for found in sequences.values())


def test_puts_survive_restarts(tmp_path: Path) -> None:
    flags = "--data", str(tmp_path / "data")
    with Server(tmp_path, *flags) as server, producing(server.address) as progress:
        for end in (signal.SIGKILL, signal.SIGTERM):
            progress()
            server.restart(end)
        progress()


def test_puts_survive_a_failover(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        with producing(address_of(hosts)) as progress:
            progress()
            hosts[0].stop()
            progress()


def test_the_first_put_of_a_process_waits_for_a_server_that_starts(tmp_path: Path) -> None:
    port = free_port()
    mail = mail_of("mails", f"127.0.0.1:{port}", connect_timeout=PATIENCE)
    with closing(mail.app), ThreadPoolExecutor(1) as thread:
        put = thread.submit(mail.put)
        with serving(tmp_path, port=port):
            assert put.result().state() == "waiting"


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_the_first_put_waits_for_a_server_behind_a_proxy(
    tmp_path: Path, is_encrypted: bool
) -> None:
    """Such a proxy accepts connections while its server is away, and closes them."""
    port, flags, tls = free_port(), list[str](), dict[str, Any]()
    if is_encrypted:
        subprocess.run([PROGRAM, "cert", "dev", tmp_path], check=True, capture_output=True)
        flags += f"--cert={tmp_path / 'server.pem'}", f"--key={tmp_path / 'server-key.pem'}"
        tls.update(tls=True, ca=tmp_path / "ca.pem")
    proxy = Proxy(f"127.0.0.1:{port}")

    async def ping() -> None:
        async with ringway.aio.connect(proxy.address, **tls) as client:
            await client.ping()

    mail = mail_of("mails", proxy.address, connect_timeout=PATIENCE, **tls)
    with closing(proxy), closing(mail.app), ThreadPoolExecutor(1) as thread:
        with pytest.raises(ringway.Unreachable, match="closes connections"):
            asyncio.run(ping())
        put = thread.submit(mail.put)
        until(lambda: proxy.turned_away > 2 or put.done())
        with serving(tmp_path, *flags, port=port):
            assert put.result().state() == "waiting"


def test_a_put_after_a_restart_without_data_has_a_result(tmp_path: Path) -> None:
    port = free_port()
    mail = mail_of("mails", f"127.0.0.1:{port}")
    with closing(mail.app):
        for _ in range(2):
            with serving(tmp_path, port=port) as address, ringway.connect(address) as client:
                job = mail.put()
                client.open("mails").take()[0].reply("7")
                assert job.result(PATIENCE) == 7


def test_a_put_waits_for_any_kind_of_commit() -> None:
    callbacks: list[Callable[[], None]] = []
    mail = mail_of("mails", "", on_commit=callbacks.append)
    with testing.Pool() as pool:
        job, _rolled_back = mail.put(1), mail.put(2)
        mail.options(on_commit=False).put(3)
        with pytest.raises(ringway.InvalidArgument):
            mail.options(priority=9).put(4)
        callbacks[0]()
        assert ([put.args for put in pool.puts], len(callbacks)) == ([[3], [1]], 2)
        assert job.state() == "waiting"
