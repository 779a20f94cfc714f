#!/usr/bin/env python3
"""Measures what it costs to consume a backlog on the disk, for several orders of delivery.

    bench/shapes.py target/release/ringway --megabytes 300 --memory 128MiB

Messages of 500 to 1,500 bytes are put singly. After a restart without a page cache they are taken
ten at a time. It speaks docs/protocol.md itself, so that one CPU keeps the server busy.
"""

from __future__ import annotations

import argparse
import os
import random
import socket
import struct
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate
from pathlib import Path

GREET, DECLARE, PUT, TAKE, ACK, NACK = 1, 2, 4, 5, 6, 7
OVERLOADED = 34
KEY, DELAY, HEADER = 1, 2, 6
# Puts that are sent together.
PUTS = 500
# The time over which delays and retries are spread.
LATER_MS = 10_000
NOISE = random.Random(1).randbytes(1500)
ZIPF = list(accumulate(1 / rank for rank in range(1, 10_001)))

Request = tuple[int, bytes]


class Connection:
    """A connection of the native protocol."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb", 1 << 18)
        self.ask([(GREET, b"RWAY" + struct.pack("<4H", 1, 1, 0, 0))])

    def ask(self, requests: Sequence[Request]) -> list[bytes]:
        """Returns the replies in the order of the requests."""
        bodies, left = [b""] * len(requests), list(range(len(requests)))
        for _ in range(600):
            frames = (frame(number, *requests[number]) for number in left)
            self.socket.sendall(b"".join(frames))
            sent, left = len(left), []
            for _ in range(sent):
                length, _, _, code, _, number = struct.unpack("<IBBHII", self.replies.read(16))
                bodies[number] = self.replies.read(length)
                if code == OVERLOADED:
                    left.append(number)
                elif code != 0:
                    raise SystemExit(f"refused: {bodies[number].decode()}")
            if not left:
                return bodies
            time.sleep(0.1)
        raise SystemExit(f"refused for a minute: {bodies[left[0]].decode()}")


def frame(number: int, kind: int, body: bytes) -> bytes:
    """Encodes a request."""
    return struct.pack("<IBBHII", len(body), kind, 0, 0, 0, number) + body


def attribute(tag: int, value: bytes) -> bytes:
    """Encodes an attribute of a message."""
    return struct.pack("<BH", tag, len(value)) + value


def tenant(name: bytes) -> bytes:
    """Encodes the tenant of a message."""
    return attribute(HEADER, b"\x0eringway-tenant" + name)


def skewed() -> bytes:
    """Returns one of 10,000 names, by Zipf's law."""
    return b"%d" % random.choices(range(len(ZIPF)), cum_weights=ZIPF)[0]


# The attributes of a message, by the share of the backlog that is before it.
SHAPES: dict[str, Callable[[float], bytes]] = {
    "plain": lambda _: b"",
    "queues": lambda _: b"",
    "bursts": lambda share: tenant(b"%d" % (200 * share)),
    "tenants": lambda _: tenant(skewed()),
    "keys": lambda _: attribute(KEY, skewed()),
    "delays": lambda _: attribute(DELAY, struct.pack("<Q", random.randrange(1, LATER_MS))),
    "retries": lambda _: b"",
}


class Server:
    """A running server, and what the kernel says about it."""

    def __init__(self, pid: int, address: str) -> None:
        self.folder, self.connection = Path(f"/proc/{pid}"), Connection(address)

    def figure(self, file: str, name: str) -> int:
        """Returns a number from a file of the process in /proc."""
        lines = (self.folder / file).read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all threads."""
        ticks = (self.folder / "stat").read_text().split()[13:15]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

    def wait_until_quiet(self) -> None:
        """Waits for the checkpoints that a load has caused, which a short run would leave out."""
        before = -1.0
        while (cpu := self.cpu_seconds()) - before > 0.015:
            before = cpu
            time.sleep(2)


@contextmanager
def serve(arguments: argparse.Namespace, folder: Path) -> Iterator[Server]:
    """Runs a server on one CPU and this program on another, and then kills the server."""
    port = folder / "port"
    port.unlink(missing_ok=True)
    flags = ["--shards=1", "--spin=0s", "--listen=127.0.0.1:0"]
    flags += [f"--data={folder}/data", f"--port-file={port}", f"--memory={arguments.memory}"]
    flags += ["--queue-bytes-max=100GiB", "--queue-messages-max=100000000", "--log=off"]
    with subprocess.Popen([arguments.program, "serve", *flags]) as process:
        try:
            while not port.exists():
                if process.poll() is not None:
                    raise SystemExit("the server did not start")
                time.sleep(0.05)
            # The shard takes the first CPU.
            cpus = os.sched_getaffinity(0)
            os.sched_setaffinity(0, {max(cpus)})
            yield Server(process.pid, port.read_text().strip())
            os.sched_setaffinity(0, cpus)
        finally:
            process.kill()


def fill(connection: Connection, shape: str, count: int) -> dict[bytes, int]:
    """Returns how many messages each queue has."""
    names = [b"queue-%d" % number for number in range(300 if shape == "queues" else 1)]
    requests = [(DECLARE, bytes([0, len(name), 0, 0]) + bytes(96) + name) for name in names]
    queues = [reply[:8] for reply in connection.ask(requests)]
    counts = dict.fromkeys(queues, 0)

    def put(number: int) -> Request:
        queue, attributes = random.choice(queues), SHAPES[shape](number / count)
        record = attributes + NOISE[: random.randint(500, 1500)]
        counts[queue] += 1
        return PUT, queue + struct.pack("<IIIHH", 1, 0, len(record), len(attributes), 0) + record

    for first in range(0, count, PUTS):
        connection.ask([put(number) for number in range(first, first + PUTS)])
    return counts


def consume(
    connection: Connection, left: dict[bytes, int], retries: int, together: int
) -> tuple[int, int]:
    """Returns how many messages and bytes were delivered."""
    turns, delivered, size = deque(left), 0, 0
    settles: list[Request] = []
    while turns:
        turns.rotate(-together)
        queues = [turns[number % len(turns)] for number in range(together)]
        takes = [(TAKE, it + struct.pack("<6I", 10, 0, 0, 600_000, 0, 0)) for it in queues]
        replies, settles = connection.ask(settles + takes)[-together:], []
        for queue, reply in zip(queues, replies, strict=True):
            count = int.from_bytes(reply[12:16], "little")
            if count == 0:
                continue
            delivered, size, lease = delivered + count, size + len(reply), queue + reply[:8]
            if retries > 0 and random.random() < 0.5:
                delay_ms, retries = random.randrange(1, LATER_MS), retries - count
                settles.append((NACK, lease + struct.pack("<4I", 1, delay_ms, 0, count)))
                continue
            settles.append((ACK, lease + struct.pack("<4I", 1, 0, 0, count)))
            left[queue] -= count
            if left[queue] == 0:
                turns.remove(queue)
        if not settles:
            time.sleep(0.05)
    connection.ask(settles)
    return delivered, size


def measure(arguments: argparse.Namespace, shape: str, folder: Path) -> tuple[float, float, int]:
    """Returns bytes read for each one delivered, CPU seconds of a message, and the peak in MiB."""
    count = arguments.megabytes * 1000
    with serve(arguments, folder) as server:
        left = fill(server.connection, shape, count)
        peak = server.figure("status", "VmHWM")
    with serve(arguments, folder) as server:
        time.sleep(LATER_MS / 1000 if shape == "delays" else 0)
        os.sync()
        for path in folder.glob("data/*.ringway"):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        read, cpu = server.figure("io", "read_bytes"), server.cpu_seconds()
        retries = count // 2 if shape == "retries" else 0
        delivered, size = consume(server.connection, left, retries, arguments.takes)
        server.wait_until_quiet()
        read, cpu = server.figure("io", "read_bytes") - read, server.cpu_seconds() - cpu
        return read / size, cpu / delivered, max(peak, server.figure("status", "VmHWM")) >> 10


def main() -> None:
    """Prints a row for each shape."""
    parser = argparse.ArgumentParser(description="What it costs to consume a backlog on the disk")
    parser.add_argument("program", help="a release build of ringway")
    parser.add_argument("--megabytes", type=int, default=300, help="of the backlog")
    parser.add_argument("--memory", default="128MiB", help="of the server")
    parser.add_argument("--takes", type=int, default=16, help="that are sent together")
    parser.add_argument("--only", nargs="+", choices=SHAPES, default=SHAPES, help="these shapes")
    arguments = parser.parse_args()
    print("shape    read/delivered  CPU/message  peak memory")
    for shape in arguments.only:
        random.seed(1)
        with tempfile.TemporaryDirectory() as folder:
            ratio, cpu, peak = measure(arguments, shape, Path(folder))
        print(f"{shape:8} {ratio:14.2f} {cpu * 1e6:9.2f} us {peak:8} MiB", flush=True)


if __name__ == "__main__":
    main()
