"""Each reason for a failed connection has an error of its own, within the timeout."""

from __future__ import annotations

import asyncio
import http.server
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from server import Proxy, free_port, serving, until
from strangers import of_another_version, reads_lines, stranger

import ringway

SECONDS = 1.0
PATIENCE = SECONDS + 2
"""How much longer a call may take on a busy host."""


def check(address: str, error: type[ringway.RingwayError], words: str, token: str = "") -> None:
    """Both clients raise the expected error in time, which says that nothing was sent."""

    async def with_asyncio() -> None:
        async with ringway.aio.connect(address, token=token, timeout=SECONDS) as client:
            await client.ping()

    def blocking() -> None:
        with ringway.connect(address, token=token, timeout=SECONDS) as client:
            client.ping()

    for call in (blocking, lambda: asyncio.run(with_asyncio())):
        start = time.monotonic()
        with pytest.raises(error, match=words) as caught:
            call()
        assert time.monotonic() - start < PATIENCE
        assert type(caught.value) is error
        assert caught.value.fate is ringway.Fate.NOT_SENT


def test_wrong_host() -> None:
    check("no-such-host.invalid:7311", ringway.NoSuchHost, "no address")
    check("no..host:7311", ringway.NoSuchHost, "no address")


def test_version_6_of_ip(tmp_path: Path) -> None:
    with serving(tmp_path, "--listen", "[::1]:0") as address:
        assert address.startswith("[::1]:")
        with ringway.connect(address) as client:
            for number in range(4):
                client.declare(str(number)).put(b"x")
            assert len(client.carrier.engine.endpoints()) == 2


def test_wrong_port() -> None:
    port = free_port()
    check(f"127.0.0.1:{port}", ringway.Unreachable, "no server listens")


def test_a_connection_to_itself_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel may choose the server's port as the client's own."""
    connect = asyncio.SelectorEventLoop.sock_connect

    async def from_there(loop: Any, connection: socket.socket, where: Any) -> None:
        connection.bind(where)
        await connect(loop, connection, where)

    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", from_there)
    port = free_port()
    check(f"127.0.0.1:{port}", ringway.Unreachable, "no server listens")


def silent(port: int) -> list[socket.socket]:
    """No answer at all: a listener whose backlog is full drops packets, as a firewall does."""
    listener = socket.socket()
    listener.bind(("127.0.0.2", port))
    listener.listen(0)
    callers = [socket.socket() for _ in range(4)]
    for caller in callers:
        caller.setblocking(False)
        caller.connect_ex(("127.0.0.2", port))
    return [listener, *callers]


def refusing(port: int) -> list[socket.socket]:
    return []


def another_service(port: int) -> list[socket.socket]:
    """A server that accepts connections and sends nothing."""
    return [socket.create_server(("127.0.0.2", port))]


@pytest.mark.parametrize("first", [silent, refusing, another_service])
def test_the_first_address_of_a_name_is_of_no_use(
    address: str, monkeypatch: pytest.MonkeyPatch, first: Callable[[int], list[socket.socket]]
) -> None:
    """A name with an IPv6 address first, while the server listens on the IPv4 address."""
    port = int(address.split(":")[1])
    lookup = socket.getaddrinfo

    def two(host: str, *rest: Any, **named: Any) -> Any:
        hosts = ("127.0.0.2", "127.0.0.1") if host == "two.test" else (host,)
        return [found for host in hosts for found in lookup(host, *rest, **named)]

    monkeypatch.setattr(socket, "getaddrinfo", two)
    kept = first(port)
    start = time.monotonic()
    with ringway.connect(f"two.test:{port}") as client:
        client.ping()
    assert time.monotonic() - start < 5
    for one in kept:
        one.close()


def test_localhost(address: str) -> None:
    with ringway.connect(f"localhost:{address.split(':')[1]}") as client:
        client.ping()


def test_not_an_address() -> None:
    for address in ("", "host:port", "host:99999", ":7311"):
        with pytest.raises(ValueError, match="host:port"):
            ringway.connect(address)


def test_token(tmp_path: Path) -> None:
    with serving(tmp_path, "--token", "secret") as address:
        check(address, ringway.Unauthorized, "token", token="wrong")
        with ringway.connect(address, token="secret") as client:
            client.ping()


def test_wrong_version() -> None:
    with stranger(of_another_version) as address:
        check(address, ringway.UnsupportedVersion, "version 3")


def test_silence() -> None:
    with stranger(lambda _: b"") as address:
        check(address, ringway.NotRingway, "says nothing")


def test_a_known_server_that_greets_late_is_no_stranger(tmp_path: Path) -> None:
    with serving(tmp_path) as address:
        proxy = Proxy(address)
        with ringway.connect(proxy.address) as client, closing(proxy):
            jobs = client.declare("jobs")
            jobs.put("job")
            proxy.break_connections(drop_replies=True)
            until(lambda: not any(it.link.greeting for it in client.carrier.engine.endpoints()))
            with pytest.raises(ringway.Unreachable, match="has not greeted"):
                client.ping(timeout=2)
            threading.Timer(3, proxy.break_connections, [False]).start()
            assert next(jobs.consume()).payload == b"job"


def test_a_server_that_hangs_up() -> None:
    with stranger(lambda _: None) as address:
        check(address, ringway.Unreachable, "closes connections")


def test_http() -> None:
    server = http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        check(f"127.0.0.1:{server.server_port}", ringway.NotRingway, "speaks HTTP")
    finally:
        server.shutdown()
        server.server_close()
    with stranger(reads_lines(b"HTTP/1.1 400 Bad Request\r\n\r\n")) as address:
        check(address, ringway.NotRingway, "speaks HTTP")


def test_redis() -> None:
    with stranger(reads_lines(b"-ERR unknown command\r\n")) as address:
        check(address, ringway.NotRingway, "speaks Redis")


def test_a_real_redis(tmp_path: Path) -> None:
    port = free_port()
    command = ["redis-server", "--port", str(port), "--dir", str(tmp_path), "--save", ""]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(listens)
        check(f"127.0.0.1:{port}", ringway.NotRingway, "says nothing, as Redis does")
    finally:
        server.kill()
        server.wait()
