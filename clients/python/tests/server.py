"""Real servers and clusters as processes, and a proxy that can break their connections."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
MANUAL = Path(os.environ.get("MANUAL", ROOT))
"""The folder with the pages whose examples are run. It can be that of another release."""
PROGRAM = os.environ.get("RINGWAY", str(ROOT / "target" / "release" / "ringway"))
FIRST_PORT = int(os.environ.get("FIRST_PORT", "23250"))
"""Suites that run at the same time have different ones."""
COMMAND_SECONDS = 120
"""Longer than a command or a drain takes on a slow and busy machine."""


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


class Server:
    """A process of ``program`` on this port of loopback, or on a free one. It can start again."""

    def __init__(
        self, folder: Path, *flags: str, port: int = 0, shards: int = 2, program: str = PROGRAM
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.program = program
        """The program of the next start."""
        self._port_file = folder / "port"
        self._flags = [f"--shards={shards}", *flags]
        if "--listen" not in flags:
            self._flags += "--listen", f"127.0.0.1:{port or free_port(shards)}"
        self.start()

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Waits until it serves."""
        command = [self.program, "serve", f"--port-file={self._port_file}", *self._flags]
        # The flag --data overrides the variable.
        self._process = subprocess.Popen(command, env={**os.environ, "RINGWAY_IN_MEMORY": "true"})
        self.pid = self._process.pid
        with ExitStack() as failure:
            failure.callback(self.stop)
            until(lambda: self._port_file.exists() or self._process.poll() is not None)
            assert self._port_file.exists(), "the server ended at once"
            failure.pop_all()
        self.address = self._port_file.read_text().strip()

    def stop(self, how: int = signal.SIGKILL) -> None:
        """Sends a signal if it runs, and waits for its end."""
        self._process.send_signal(how)
        self._process.wait(COMMAND_SECONDS)
        self._port_file.unlink(missing_ok=True)

    def restart(self, how: int = signal.SIGKILL) -> None:
        self.stop(how)
        self.start()

    def ask(self, *words: str) -> Any:
        """Runs a command against it, and returns the JSON that this prints."""
        command = [self.program, *words, "--json", "--address", self.address]
        return json.loads(subprocess.check_output(command, timeout=COMMAND_SECONDS))


@contextmanager
def serving(folder: Path, *flags: str, port: int = 0, shards: int = 2) -> Iterator[str]:
    """Yields the address of a new server."""
    with Server(folder, *flags, port=port, shards=shards) as server:
        yield server.address


def start_hosts(
    stack: ExitStack, at: Path, names: str, *flags: str, program: str = PROGRAM
) -> list[Server]:
    """New hosts for a cluster, which are no members yet. Each letter names the folder of one."""
    hosts = []
    for folder in (at / name for name in names):
        # The release check also starts 0.2.0, whose two shards take the ports in between.
        port, own = free_port(3), [f"--data={folder}/data", "--cluster-log-bytes=1048576"]
        if "--cluster-listen" not in flags:
            own.append(f"--cluster-listen=127.0.0.1:{port + 3}")
        hosts.append(stack.enter_context(Server(folder, *own, *flags, port=port, program=program)))
    return hosts


def start_cluster(
    stack: ExitStack, at: Path, *flags: str, names: str = "abc", program: str = PROGRAM
) -> list[Server]:
    """The hosts of a new cluster, in which all of them vote. The first one leads."""
    leader, *others = hosts = start_hosts(stack, at, names, *flags, program=program)
    first = leader.ask("cluster", "init")["host"]
    for host in others:
        host.ask("cluster", "join", first)

    def followers() -> int:
        return sum(it["role"] == "follower" for it in leader.ask("cluster", "ls")["members"])

    until(lambda: followers() == len(others), COMMAND_SECONDS, pause=0.1)
    return hosts


def address_of(hosts: list[Server]) -> str:
    """The address that names all these hosts."""
    return ",".join(host.address for host in hosts)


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
