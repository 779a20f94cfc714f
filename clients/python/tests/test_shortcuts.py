"""Each shard is reached through the main port, and only a connection to the right server counts."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import count, pairwise
from pathlib import Path
from typing import Any, Literal

import pytest
from plane import greeting
from server import (
    PROGRAM,
    Proxy,
    Server,
    free_port,
    freeze,
    serving,
    start_cluster,
    until,
)
from strangers import stranger
from test_cluster import knows_all_hosts

import ringway
from ringway.core.codes import REPLY, Kind
from ringway.core.frames import frame
from ringway.core.link import GREETING_NUMBER
from ringway.core.replies import Greeting
from ringway.network import shortcut
from ringway.network.settings import host_and_port

AnyClient = ringway.Client | ringway.aio.Client
UNREACHABLE = "127.0.0.2"
"""A host for ``--advertise``, at which the servers do not listen."""


def first_greeting(client: AnyClient) -> Greeting:
    known = client.carrier.engine._router.greeting
    assert known
    return known


def name_on(client: AnyClient, shard: int, prefix: str) -> str:
    """The name of a queue of this shard."""
    engine, names = client.carrier.engine, (f"{prefix}-{number}" for number in count())
    return next(it for it in names if engine._router.shard_of(engine.partition_of(it)) == shard)


def name_elsewhere(client: AnyClient, prefix: str) -> str:
    """The name of a queue to which the first connection does not lead, out of two shards."""
    return name_on(client, 1 - first_greeting(client).shard, prefix)


def way_of(client: AnyClient, name: str) -> Greeting | None:
    """The greeting of the connection that has the requests of a queue."""
    engine = client.carrier.engine
    return engine._router._ways.get(engine.partition_of(name), engine._router.first).link.greeting


def is_direct(client: AnyClient, name: str) -> bool:
    way, engine = way_of(client, name), client.carrier.engine
    return way is not None and way.shard == engine._router.shard_of(engine.partition_of(name))


def check_no_handoffs(client: ringway.Client, shards: int) -> None:
    """Requests about a queue of each shard soon stay in that shard."""
    client.ping()
    queues = [client.declare(name_on(client, shard, "jobs")) for shard in range(shards)]
    until(lambda: all([it.stat() and is_direct(client, it.name) for it in queues]))
    before = sum(shard["handoffs_out"] for shard in client.stat())
    for queue in queues * 50:
        queue.put(b"job")
        queue.take()[0].ack()
    # The request for the figures asks each other shard.
    assert sum(shard["handoffs_out"] for shard in client.stat()) - before <= 2 * shards


@pytest.mark.parametrize("has_proxy", [False, True])
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_one_port_reaches_all_shards(tmp_path: Path, is_encrypted: bool, has_proxy: bool) -> None:
    flags, tls = ["--spin=0s"], dict[str, Any]()
    if is_encrypted:
        subprocess.run([PROGRAM, "cert", "dev", tmp_path], check=True, capture_output=True)
        flags += f"--cert={tmp_path / 'server.pem'}", f"--key={tmp_path / 'server-key.pem'}"
        tls.update(tls=True, ca=tmp_path / "ca.pem")
    with (
        serving(tmp_path, *flags, shards=4) as address,
        closing(Proxy(address)) as proxy,
        ringway.connect(proxy.address if has_proxy else address, **tls) as client,
    ):
        check_no_handoffs(client, 4)
        assert proxy.connections == 4 * has_proxy


@pytest.mark.usefixtures("direct")
def test_shortcuts_leave_half_of_a_users_connections(tmp_path: Path) -> None:
    users = f"--users={tmp_path / 'users.toml'}"
    create = [PROGRAM, "token", "create", "shop", "--administer=*", "--connections=4", users]
    token = subprocess.run(create, check=True, capture_output=True, text=True).stdout.strip()
    with serving(tmp_path, users, "--spin=0s", shards=4) as address, ExitStack() as stack:
        first, *others = (stack.enter_context(ringway.connect(address, token=token)) for _ in "abc")
        first.ping()
        names = [first.declare(name_on(first, shard, "jobs")).name for shard in range(4)]
        assert sum(is_direct(first, it) for it in names) == 2
        for other in others:
            other.ping()


@pytest.mark.usefixtures("direct")
def test_the_ports_of_the_shards_are_not_used(address: str, name: str) -> None:
    """Beyond a tunnel they belong to another server."""
    with closing(Proxy(address)) as tunnel, ringway.connect(tunnel.address) as client:
        client.ping()
        assert is_direct(client, client.declare(name_elsewhere(client, name)).name)
        assert tunnel.connections == 2


@pytest.fixture(params=["another start", "an older version"])
def other_server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """A server that grants the shard, and has the same partitions as the first one."""

    def older(heard: bytes) -> bytes:
        body = greeting(heard[8] - 1, 2, bytes([0, 1] * 128), version=5)
        return frame(Kind.GREET | REPLY, GREETING_NUMBER, body)

    with serving(tmp_path) if request.param == "another start" else stranger(older) as address:
        yield address


def test_a_further_connection_to_another_server_gets_no_request(
    proxy: Proxy, one_port: str, other_server: str, name: str
) -> None:
    with ringway.connect(proxy.address) as client, ringway.connect(one_port) as judge:
        client.ping()
        proxy.target = other_server
        queue, confirmed = client.declare(name_elsewhere(client, name)), count()

        def put() -> int:
            queue.put(b"job")
            return next(confirmed)

        until(lambda: put() and proxy.connections > 2)
        assert not is_direct(client, queue.name)
        proxy.target = one_port
        until(lambda: put() and is_direct(client, queue.name))
        assert judge.open(queue.name).stat()["ready"] == next(confirmed)


def test_queues_are_restored_on_a_server_that_was_started_earlier(
    one_port: str, tmp_path: Path, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        ExitStack() as first,
        closing(Proxy(first.enter_context(serving(tmp_path)))) as proxy,
        ringway.connect(proxy.address) as client,
        ringway.connect(one_port) as judge,
    ):
        queue = client.declare(name, dedup=600)
        proxy.target = one_port
        first.close()
        queue.put(b"job")
        assert judge.open(name).stat()["ready"] == 1
        assert f"another server answers at {proxy.address}" in caplog.text


def test_failed_attempts_have_growing_pauses(
    proxy: Proxy, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shortcut, "RETRY_SECONDS", 0.05)
    monkeypatch.setattr(shortcut, "RETRY_SECONDS_MAX", 0.4)
    began: list[float] = []
    reach = shortcut.Shortcut._reach_shard

    async def noting(self: shortcut.Shortcut) -> None:
        began.append(time.monotonic())
        await reach(self)

    monkeypatch.setattr(shortcut.Shortcut, "_reach_shard", noting)
    with ringway.connect(proxy.address) as client:
        client.ping()
        proxy.target = f"127.0.0.1:{free_port()}"
        queue = client.declare(name_elsewhere(client, name))
        until(lambda: queue.stat() and len(began) > 5)
        for (earlier, later), pause in zip(pairwise(began), [0.05, 0.1, 0.2, 0.4], strict=False):
            assert later - earlier >= pause
        assert [it._pause for it in client.carrier.engine._router._shortcuts.values()] == [0.4]


@pytest.mark.parametrize("dedup", [0, 600])
def test_pipelined_puts_keep_their_order_when_a_late_greeting_is_used(
    proxy: Proxy, name: str, dedup: int
) -> None:
    """With deduplication, they also keep it when the new connection breaks."""

    async def run() -> None:
        async with ringway.aio.connect(proxy.address, connect_timeout=60) as client:
            await client.ping()
            proxy.admits.clear()
            queue = await client.declare(name_elsewhere(client, name), dedup=dedup)
            await queue.put(b"first")
            puts: list[asyncio.Future[ringway.Placed]] = []

            async def put_until_direct(losses: int) -> None:
                """Leaves no moment without a put in flight."""
                end = time.monotonic() + 30
                while client.carrier.engine.losses < losses or not is_direct(client, queue.name):
                    assert time.monotonic() < end
                    puts.append(asyncio.ensure_future(queue.put(b"job")))
                    await (asyncio.sleep(0) if len(puts) < 500 else puts[-500])
                    await asyncio.sleep(0)

            asyncio.get_running_loop().call_later(0.1, proxy.admits.set)
            await put_until_direct(losses=0)
            puts += [asyncio.ensure_future(queue.put(b"job")) for _ in range(2000)]
            if dedup:
                await puts[-1900]
                [further] = client.carrier.engine._router._shortcuts.values()
                further.reconnect()
                await put_until_direct(losses=1)
            sequences = [it.sequence for it in await asyncio.gather(*puts)]
            assert sequences == list(range(1, len(puts) + 1))

    asyncio.run(run())


@pytest.mark.parametrize("when_full", ["reject", "hold"])
def test_a_put_does_not_pass_one_that_the_first_connection_still_carries(
    proxy: Proxy, name: str, when_full: Literal["reject", "hold"]
) -> None:
    async def run() -> None:
        async with ringway.aio.connect(proxy.address, connect_timeout=60) as client:
            await client.ping()
            proxy.admits.clear()
            queue = await client.declare(name_elsewhere(client, name), when_full=when_full)
            await queue.put(b"0")
            router = client.carrier.engine._router
            connection = router.first._connection
            assert connection and connection.transport
            transport, delayed = connection.transport, list[bytes]()
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(connection, "transport", Delaying(delayed))
                puts = [asyncio.ensure_future(queue.put(b"1"))]
                await asyncio.to_thread(until, lambda: delayed)
                proxy.admits.set()
                [further] = router._shortcuts.values()
                await asyncio.to_thread(until, lambda: further.is_ready)
                puts.append(asyncio.ensure_future(queue.put(b"2")))
                await asyncio.wait(puts, timeout=0.2)
            transport.write(b"".join(delayed))
            assert [it.sequence for it in await asyncio.gather(*puts)] == [1, 2]
            assert await queue.stat() and is_direct(client, queue.name)

    class Delaying:
        def __init__(self, written: list[bytes]) -> None:
            self.write = written.append

    asyncio.run(asyncio.wait_for(run(), 60))


def test_a_held_put_neither_is_passed_nor_delays_the_take_that_makes_room(
    proxy: Proxy, name: str
) -> None:
    async def run() -> None:
        async with ringway.aio.connect(proxy.address, connect_timeout=60) as client:
            await client.ping()
            proxy.admits.clear()
            far = name_elsewhere(client, name)
            queue = await client.declare(far, messages_max=1, when_full="hold", wait_max=60)
            await queue.put(b"0")
            puts = [asyncio.ensure_future(queue.put(b"1"))]
            proxy.admits.set()
            while not all(it.link.greeting for it in client.carrier.engine.endpoints()):
                await queue.stat()
            puts.append(asyncio.ensure_future(queue.put(b"2")))
            for payload in (b"0", b"1", b"2"):
                [message] = await queue.take(wait=30, acknowledged=True)
                assert message.payload == payload
            await asyncio.gather(*puts)
            assert await queue.stat() and is_direct(client, far)

    asyncio.run(asyncio.wait_for(run(), 60))


def test_a_queue_stays_on_the_connection_of_its_subscription(proxy: Proxy, name: str) -> None:
    """Otherwise the end of the subscription could pass an acknowledgement."""
    with ringway.connect(proxy.address, connect_timeout=60) as client:
        client.ping()
        proxy.admits.clear()
        queue = client.declare(name_elsewhere(client, name))
        with queue.subscribe() as pushed:
            proxy.admits.set()
            until(lambda: all(it.link.greeting for it in client.carrier.engine.endpoints()))
            queue.put(b"job")
            next(pushed).ack()
            assert not is_direct(client, queue.name)
        until(lambda: queue.stat() and is_direct(client, queue.name))


def test_a_loop_of_puts_leaves_its_lent_connection_for_a_late_one(proxy: Proxy, name: str) -> None:
    with ringway.connect(proxy.address, connect_timeout=60, heartbeat=3600, idle=3600) as client:
        client.ping()
        proxy.admits.clear()
        queue = client.declare(name_elsewhere(client, name))
        until(lambda: queue.put(b"") and client.carrier.engine.loans, pause=0)
        proxy.admits.set()
        until(lambda: queue.put(b"") and is_direct(client, queue.name), pause=0)


@pytest.mark.usefixtures("direct")
def test_a_subscription_returns_to_its_shard_after_a_restart(tmp_path: Path) -> None:
    port, flags = free_port(), (f"--data={tmp_path / 'data'}",)
    with ExitStack() as server, ringway.connect(f"127.0.0.1:{port}") as client:
        server.enter_context(serving(tmp_path, *flags, port=port))
        client.ping()
        queue = client.declare(name_elsewhere(client, "jobs"), dedup=600)
        with queue.subscribe() as pushed:
            server.close()
            server.enter_context(serving(tmp_path, *flags, port=port))
            queue.put(b"job")
            next(pushed).ack()
            assert is_direct(client, queue.name)


def test_closing_does_not_wait_for_a_shortcut(proxy: Proxy, one_port: str, name: str) -> None:
    async def run() -> str:
        async with ringway.aio.connect(proxy.address, connect_timeout=3600) as client:
            await client.ping()
            proxy.admits.clear()
            queue = await client.declare(name_elsewhere(client, name))
            await queue.put(b"1")
            last = asyncio.ensure_future(queue.put(b"2"))
            await asyncio.sleep(0)
        assert (await last).sequence == 1
        return queue.name

    far = asyncio.run(asyncio.wait_for(run(), 60))
    with ringway.connect(one_port) as client:
        assert client.open(far).stat()["ready"] == 2


def hidden_cluster(stack: ExitStack, at: Path) -> list[Server]:
    """Three hosts with the leader first. The addresses that they name accept and never answer."""
    hosts = start_cluster(stack, at, f"--advertise={UNREACHABLE}")
    for host in hosts:
        stack.enter_context(socket.create_server((UNREACHABLE, host_and_port(host.address)[1])))
    return hosts


def test_no_request_waits_for_a_named_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shortcut, "GIVEN_SECONDS", 3600)
    with ExitStack() as stack:
        hosts = hidden_cluster(stack, tmp_path)
        with ringway.connect(hosts[1].address, connect_timeout=3600) as client:
            client.ping()
            queue = client.declare(name_elsewhere(client, "far"))
            with queue.subscribe() as pushed:
                monkeypatch.setattr(shortcut, "NAMED_SECONDS", 3600)
                client.declare(name_on(client, first_greeting(client).shard, "near")).put(b"job")
                queue.put(b"job")
                next(pushed).ack()
        # When the leader's address has failed, the follower leads to each shard.
        with ringway.connect(hosts[1].address, connect_timeout=3) as client:
            until(lambda: is_served(client))
            check_no_handoffs(client, 2)


def is_served(client: ringway.Client) -> bool:
    with suppress(ringway.ConnectFailed):
        client.ping()
        return True
    return False


def test_a_client_leaves_a_silent_host_behind_one_address_for_all(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = hidden_cluster(stack, tmp_path)
        service = stack.enter_context(closing(Proxy(hosts[2].address)))
        # No heartbeat ends the connection within this test.
        client = stack.enter_context(ringway.connect(service.address, heartbeat=3600))
        jobs = client.declare("jobs", dedup=600)
        jobs.put("before")
        until(lambda: knows_all_hosts(client))
        service.target = hosts[0].address
        freeze(hosts[2].pid)
        jobs.put("after")
        assert [message.payload for message in jobs.take(10)] == [b"before", b"after"]


def test_a_host_that_greets_late_is_used_for_its_queues(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        hosts[0].ask("cluster", "balance")
        client = stack.enter_context(ringway.connect(hosts[0].address))
        until(lambda: is_served(client) and hosts[1].address in first_greeting(client).shard_hosts)
        far = name_on(client, first_greeting(client).shard_hosts.index(hosts[1].address), "far")

        async def use() -> None:
            async with ringway.aio.connect(hosts[0].address) as late:
                await late.ping()
                freeze(hosts[1].pid)
                asyncio.get_running_loop().call_later(0.4, os.kill, hosts[1].pid, signal.SIGCONT)
                queue = await late.declare(far, dedup=600)
                while not is_direct(late, far) or is_passed_on(way_of(late, far)):
                    await queue.put(b"job")

        asyncio.run(asyncio.wait_for(use(), 90))


def is_passed_on(way: Greeting | None) -> bool:
    return not (way and way.identity and way.identity.host == way.identity.via)


def test_the_identity_of_a_server(one_port: str) -> None:
    with ringway.connect(one_port) as client:
        client.ping()
        single = first_greeting(client)
    restarted = replace(single, identity=single.identity._replace(start=7))
    assert single.is_of_server(replace(single, shard=1))
    assert not restarted.is_of_server(single)
    ours, theirs = (single.cluster._replace(id=id) for id in (1, 2))
    assert replace(restarted, cluster=ours).is_of_server(replace(single, cluster=ours))
    assert not replace(single, cluster=theirs).is_of_server(replace(single, cluster=ours))


def test_a_request_leaves_a_shortcut_that_loses_its_packets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shortcut, "SILENCE_MS", 2000)
    with (
        serving(tmp_path, "--spin=0s", shards=2) as address,
        ringway.connect(address, heartbeat=600) as client,
    ):
        client.ping()
        queue = client.declare(name_elsewhere(client, "jobs"))
        until(lambda: queue.stat() and is_direct(client, queue.name))
        [way] = client.carrier.engine._router._shortcuts.values()
        assert way._connection and way._connection.transport
        ip_minttl = 21  # no packet has such a long time to live, so the kernel drops them all
        way._connection.transport.get_extra_info("socket").setsockopt(socket.SOL_IP, ip_minttl, 255)
        assert queue.stat()["ready"] == 0
