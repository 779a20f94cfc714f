"""The real server as a process, and a proxy that can break its connections."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).parents[3]
PROGRAM = os.environ.get("RINGWAY", str(ROOT / "target" / "release" / "ringway"))
FIRST_PORT = int(os.environ.get("FIRST_PORT", "23250"))
"""Suites that run at the same time have different ones."""


def free_port(following: int = 0) -> int:
    """A port that no server has, like so many following ones. The kernel gives none of these to
    others, so that a server can start there again."""
    # Each process of a parallel run has its own ports.
    first = FIRST_PORT + 250 * int(os.environ.get("PYTEST_XDIST_WORKER", "-1").removeprefix("gw"))
    ports = list(range(first, first + 230))
    begin = os.getpid() % len(ports)
    for port in ports[begin:] + ports[:begin]:
        with suppress(OSError):
            for each in range(port, port + following + 1):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", each))
            return port
    raise AssertionError("loopback has free ports")


def freeze(process_id: int) -> None:
    """Stops a child process. Its threads run on for a moment after the signal, so this waits."""
    os.kill(process_id, signal.SIGSTOP)
    os.waitid(os.P_PID, process_id, os.WSTOPPED | os.WNOWAIT)


def until(
    is_reached: Callable[[], object],
    seconds: float = 30,
    explain: Callable[[], str] = lambda: "the condition was not reached",
    pause: float = 0.01,
) -> None:
    """Waits for a condition. After `seconds` it fails with the text of `explain`."""
    deadline = time.monotonic() + seconds
    while not is_reached():
        assert time.monotonic() < deadline, explain()
        time.sleep(pause)


@contextmanager
def serving(
    folder: Path,
    *flags: str,
    port: int = 0,
    started: Callable[[int], object] = bool,
    shards: int = 2,
) -> Iterator[str]:
    """Starts a server on this port of loopback, or on a free one, and yields its address.

    ``started`` gets the id of the process.
    """
    port_file = folder / "port"
    flags = flags or ("--shard-ports", "0")
    if "--listen" not in flags:
        flags += "--listen", f"127.0.0.1:{port or free_port(shards)}"
    command = [PROGRAM, "serve", "--shards", str(shards), "--port-file", str(port_file), *flags]
    process = subprocess.Popen(command)
    started(process.pid)
    try:
        until(lambda: port_file.exists() or process.poll() is not None)
        assert port_file.exists(), "the server ended at once"
        yield port_file.read_text().strip()
    finally:
        process.kill()
        process.wait()
        port_file.unlink(missing_ok=True)


class Proxy:
    """Forwards connections to the server, and can break all of them.

    With ``drop_replies`` it forwards requests and drops replies, so that clients cannot know
    whether a request was carried out.
    """

    def __init__(self, target: str) -> None:
        self.target = target
        """The server of new connections. While that is away, they are accepted and closed."""
        self.admits = threading.Event()
        """While this is cleared, new connections wait for their greeting."""
        self.admits.set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._open: set[socket.socket] = set()
        self._broken: set[socket.socket] = set()
        self.drop_replies = False
        self.drop_replies_after: bytes | None = None
        """A request with these bytes sets ``drop_replies``."""
        self.dropped = 0
        """Bytes of replies that were dropped."""
        self.connections = 0
        self.turned_away = 0
        self.kept: list[socket.socket] = []
        """Sockets of a test, which are closed with the proxy."""
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def address(self) -> str:
        """The address for clients."""
        return f"127.0.0.1:{self._listener.getsockname()[1]}"

    def break_connections(self, drop_replies: bool | None = None) -> None:
        """Breaks all connections."""
        self._broken = ends = set(self._open)  # a reply in transit must not pass from now on
        self.drop_replies = self.drop_replies if drop_replies is None else drop_replies
        for end in ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Refuses further connections."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that accepts
        self._listener.close()
        self.admits.set()
        while self.kept:
            self.kept.pop().close()
        self.break_connections()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.admits.wait()
                host, port = self.target.split(":")
                try:
                    server = socket.create_connection((host, int(port)))
                except OSError:
                    client.close()
                    self.turned_away += 1
                    continue
                self.connections += 1
                self._open |= {client, server}
                for pair in ((client, server, False), (server, client, True)):
                    threading.Thread(target=self._carry, args=pair, daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket, is_answer: bool) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if self.drop_replies_after and self.drop_replies_after in data:
                    self.drop_replies = True
                if is_answer and (self.drop_replies or source in self._broken):
                    self.dropped += len(data)
                else:
                    sink.sendall(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            self._open.discard(end)
            end.close()
