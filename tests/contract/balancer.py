"""One TCP address for several hosts, as a load balancer or a Service of Kubernetes gives."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Callable
from contextlib import suppress


def in_background(work: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Balancer:
    """Passes each connection to one of `hosts` at random. The first `hanging` get no answer."""

    def __init__(self, ip: str, hosts: list[str], hanging: int = 0) -> None:
        self.hosts = hosts
        self.overtaken: bool | None = None
        """Whether the hanging connections were still open when the next one came."""
        self._listener = socket.create_server((ip, 0), backlog=1024)
        self.address = f"{ip}:{self._listener.getsockname()[1]}"
        in_background(self._accept, hanging)

    def _accept(self, hanging: int) -> None:
        hung = [self._listener.accept()[0] for _ in range(hanging)]
        while True:
            near = self._listener.accept()[0]
            if self.overtaken is None:
                self.overtaken = all(map(is_open, hung))
            in_background(self._pass_on, near)

    def _pass_on(self, near: socket.socket) -> None:
        ip, port = random.choice(self.hosts).split(":")
        with near, suppress(OSError), socket.create_connection((ip, int(port))) as far:
            for end in near, far:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = threading.Thread(target=copy, args=(near, far), daemon=True)
            requests.start()
            copy(far, near)
            requests.join()


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def is_open(connection: socket.socket) -> bool:
    with suppress(BlockingIOError):
        while connection.recv(1 << 16, socket.MSG_DONTWAIT):
            pass
        return False
    return True
