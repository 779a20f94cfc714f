"""A closed client leaves no socket and no task, so that its program may close the event loop."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent

import pytest
from server import PROGRAM, Server
from test_hosting import run_plain

PRELUDE = """
    import asyncio, contextlib, os, signal, sys, ringway

    def sockets():
        links = []
        for number in os.listdir("/proc/self/fd"):
            with contextlib.suppress(OSError):
                links.append(os.readlink(f"/proc/self/fd/{number}"))
        return sum(link.startswith("socket") for link in links)

    @contextlib.asynccontextmanager
    async def checked_client(timeout=60):
        before, client = sockets(), ringway.aio.connect(ca=os.environ.get("CA"))
        calls = []
        yield client, calls
        await client.close(timeout)
        assert sockets() == before
        assert asyncio.all_tasks() - set(calls) == {asyncio.current_task()}
        await asyncio.gather(*calls, return_exceptions=True)
        assert sockets() == before
"""


@pytest.fixture(params=["plain", "tls"])
def served(
    request: pytest.FixtureRequest, tmp_path: Path
) -> Iterator[tuple[Server, str, dict[str, str]]]:
    """A server, its address, and the variables for a program."""
    if request.param == "plain":
        with Server(tmp_path) as server:
            yield server, server.address, {}
        return
    subprocess.run([PROGRAM, "cert", "dev", tmp_path], check=True, stdout=subprocess.DEVNULL)
    files = f"--cert={tmp_path}/server.pem", f"--key={tmp_path}/server-key.pem"
    with Server(tmp_path, *files) as server:
        yield server, f"ringways://{server.address}", {"CA": f"{tmp_path}/ca.pem"}


@pytest.mark.parametrize("call", ["declare", "subscribe"])
def test_a_client_closes_while_it_connects(
    served: tuple[Server, str, dict[str, str]], call: str
) -> None:
    """A subscription opens another connection, to its shard."""
    program = """
    async def main():
        for turn in range(80):
            async with checked_client() as (client, calls):
                work = client.declare(f"queue-{turn % 5}")
                if sys.argv[1] == "subscribe":
                    work = (await work).subscribe()
                calls.append(asyncio.create_task(work))
                for _ in range(turn // 2):
                    await asyncio.sleep(0)
                if turn % 2:
                    calls[0].cancel()

    asyncio.run(main())
    """
    _, address, variables = served
    run_plain(address, call, dedent(PRELUDE + program), **variables)


@pytest.mark.parametrize("puts", [0, 500])
def test_a_client_closes_while_its_server_does_not_read(
    served: tuple[Server, str, dict[str, str]], puts: int
) -> None:
    """The socket has no room for the puts, and TLS gets no reply to its goodbye."""
    program = """
    async def main():
        async with checked_client(timeout=0.2) as (client, calls):
            queue = await client.declare("queue")
            await queue.put(b"job")
            os.kill(int(os.environ["SERVER"]), signal.SIGSTOP)
            for _ in range(int(sys.argv[1])):
                calls.append(asyncio.create_task(queue.put(bytes(60_000))))
            await asyncio.sleep(0.1)

    asyncio.run(main())
    """
    server, address, variables = served
    run_plain(address, str(puts), dedent(PRELUDE + program), SERVER=str(server.pid), **variables)


def test_a_failed_write_does_not_hide_the_goodbye(
    served: tuple[Server, str, dict[str, str]],
) -> None:
    """The server closes the connection while the event loop is busy with writing."""
    program = """
    import asyncio, os, select, ssl, sys
    from ringway.network import dial
    from ringway.network.connection import Connection

    async def main():
        loop, received = asyncio.get_running_loop(), []
        host, port = os.environ["PLACE"].split(":")
        connection = Connection(loop, received.append, lambda: None)
        connection.socket = await dial.reach(loop, await dial.resolve(loop, host, int(port)))
        tls = ssl.create_default_context(cafile=os.environ["CA"]) if "CA" in os.environ else None
        await connection.open(tls, tls and host)
        reset = select.poll()
        reset.register(connection.socket, select.POLLHUP)
        while not reset.poll(50):
            connection.transport.write(bytes(64))
        connection.transport.write(bytes(64))
        await connection.ended
        assert received

    asyncio.run(main())
    """
    server, address, variables = served
    run_plain(address, "", dedent(program), PLACE=server.address, **variables)
