#!/usr/bin/env python3
"""Measures the memory that state needs, and what is left of it a minute after the state has gone.

Each load gets a new server. The requests are those of docs/protocol.md, since a thousand of them
in flight share one sync.
"""

from __future__ import annotations

import argparse
import json
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path

GREET, PUT, TAKE, ACK, NACK, DELETE, WORKFLOW, CONTROL = 1, 4, 5, 6, 7, 11, 36, 39
DEDUPLICATION, HEADER = 5, 6
FRAME = struct.Struct("<IBBHII")
MIB = 1 << 20
IN_FLIGHT = 1000
# How long ids and instances are remembered, and how long the server then gets to free them.
KEPT_SECONDS, RETURN_SECONDS = 30, 60
Request = tuple[int, bytes]


class Server:
    """A connection to a server, and its process."""

    def __init__(self, pid: int, port: int) -> None:
        self.status = Path(f"/proc/{pid}/status")
        self.stream = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
        self.ask([(GREET, b"RWAY" + struct.pack("<4H", 4, 4, 0, 0))])

    def memory(self) -> int:
        """Returns the bytes of its private memory."""
        return int(re.findall(r"RssAnon:\s*(\d+)", self.status.read_text())[0]) << 10

    def ask(self, requests: Iterable[Request]) -> list[bytes]:
        """Returns the replies in the order of their requests. Fails at a refusal."""
        replies: list[bytes] = []
        rest = iter(requests)
        while some := list(islice(rest, IN_FLIGHT)):
            for number, (kind, body) in enumerate(some, len(replies)):
                self.stream.write(FRAME.pack(len(body), kind, 0, 0, 0, number) + body)
            self.stream.flush()
            replies += [b""] * len(some)
            for _ in some:
                length, _, _, code, _, number = FRAME.unpack(self.stream.read(FRAME.size))
                replies[number] = self.stream.read(length)
                if code:
                    raise RuntimeError(replies[number].decode())
        return replies

    def declare(self, names: Iterable[str], **options: int) -> list[bytes]:
        """Returns the encoded ids of the queues."""
        asks = (text(declare={"name": name, "options": options}) for name in names)
        replies = self.ask((CONTROL, struct.pack("<Q", 1) + ask) for ask in asks)
        return [struct.pack("<Q", int(json.loads(reply)["queue"])) for reply in replies]

    def consume(self, queues: list[bytes]) -> None:
        """Acknowledges all ready messages."""
        while any(map(count, replies := self.ask(map(take, queues)))):
            taken = zip(queues, replies, strict=True)
            self.ask(settle(ACK, queue, it, 0, count(it)) for queue, it in taken if count(it))


def text(**fields: object) -> bytes:
    """Returns the JSON of a request."""
    return json.dumps(fields).encode()


def put(queue: bytes, attributes: bytes = b"") -> Request:
    """Returns a put of one message with 100 bytes."""
    head = struct.pack("<IIIHH", 1, 0, 100 + len(attributes), len(attributes), 0)
    return PUT, queue + head + attributes + bytes(100)


def take(queue: bytes) -> Request:
    """Returns a take that does not wait."""
    return TAKE, queue + struct.pack("<6I", IN_FLIGHT, 0, 0, 600_000, 0, 0)


def count(taken: bytes) -> int:
    """Returns the number of messages in a delivery."""
    return int.from_bytes(taken[12:16], "little")


def settle(kind: int, queue: bytes, taken: bytes, first: int, messages: int) -> Request:
    """Returns a request that acknowledges or returns a range of a delivery."""
    return kind, queue + taken[:8] + struct.pack("<4I", 1, 0, first, messages)


def queues(server: Server, number: int) -> None:
    """Lets queues exist at the same time, each for one message."""
    declared = server.declare(f"customer-{n}" for n in range(number))
    server.ask(map(put, declared))
    server.consume(declared)
    server.ask((DELETE, queue) for queue in declared)


def ids(tag: int, prefix: bytes, option: str) -> Callable[[Server, int], None]:
    """Returns a load whose messages have ids in this attribute, and which outlasts them."""

    def load(server: Server, number: int) -> None:
        [queue] = server.declare(["orders"], **{option: KEPT_SECONDS * 1000})
        values = (prefix + b"order-%d" % n for n in range(number))
        server.ask(put(queue, struct.pack("<BH", tag, len(it)) + it) for it in values)
        server.consume([queue])
        time.sleep(KEPT_SECONDS)

    return load


def finish_instances(server: Server, numbers: range, keep: str = "7d") -> None:
    """Starts instances of a workflow, and waits for their ends."""
    [flow] = server.declare(["order.flow"])
    server.ask([(WORKFLOW, flow + text(define=f'keep = "{keep}"\n[wait]\ndelay = "1ms"'))])
    starts = (text(start={"id": f"order-{n:07}", "input": "{}"}) for n in numbers)
    server.ask((WORKFLOW, flow + start) for start in starts)
    ask = WORKFLOW, flow + text(list={"limit": 1})
    while json.loads(server.ask([ask])[0])["counts"]["running"]:
        time.sleep(0.5)


def instances(server: Server, number: int) -> None:
    """Finishes instances, and waits until they are forgotten."""
    finish_instances(server, range(number), f"{KEPT_SECONDS}s")
    time.sleep(KEPT_SECONDS)


def fail_messages(server: Server, numbers: range) -> None:
    """Leaves messages that each wait for a retry at another time."""
    [queue] = server.declare(["jobs"], backoff_ms=3_600_000, backoff_max_ms=7_200_000)
    server.ask(put(queue) for _ in numbers)
    while count(taken := server.ask([take(queue)])[0]):
        server.ask(settle(NACK, queue, taken, at, 1) for at in range(count(taken)))


PASSING = {
    "queues": queues,
    "ids": ids(DEDUPLICATION, b"", "dedup_ms"),
    "jobs": ids(HEADER, b"\x0aringway-id", "track_ms"),
    "instances": instances,
}
STAYING: dict[str, Callable[[Server, range], None]] = {
    "retries": fail_messages,
    "history": finish_instances,
}


@contextmanager
def serve(options: argparse.Namespace, folder: str) -> Iterator[Server]:
    """Runs a server with its data in the folder."""
    ready = Path(folder, "port")
    ready.unlink(missing_ok=True)
    command = [options.program, "serve", f"--data={folder}/data", f"--port-file={ready}"]
    command += ["--listen=127.0.0.1:0", "--spin=0s"]
    command += [f"--shards={options.shards}"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            while process.poll() is None and not ready.exists():
                time.sleep(0.1)
            yield Server(process.pid, int(ready.read_text().rsplit(":")[-1]))
        finally:
            process.terminate()


def measure(options: argparse.Namespace, name: str) -> str:
    """Runs a load, and describes the result."""
    number = options.count
    with tempfile.TemporaryDirectory() as folder:
        if name in STAYING:
            # A start leaves the payloads on the disk, so their cache does not count.
            sizes = []
            for numbers in range(number), range(number, 4 * number):
                with serve(options, folder) as server:
                    STAYING[name](server, numbers)
                    time.sleep(KEPT_SECONDS)
                with serve(options, folder) as server:
                    time.sleep(RETURN_SECONDS)
                    sizes.append(server.memory())
            return f"{(sizes[1] - sizes[0]) / (3 * number):.0f} bytes for each"
        with serve(options, folder) as server:
            PASSING[name](server, number)
            time.sleep(RETURN_SECONDS)
            aged = server.memory()
        with serve(options, folder) as server:
            time.sleep(RETURN_SECONDS)
            return f"{aged / MIB:.1f} MiB, and {server.memory() / MIB:.1f} MiB after a restart"


def main() -> None:
    """Runs the loads at the same time, since they mostly wait."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--count", type=int, default=100_000)
    parser.add_argument("--only", nargs="+", choices=[*PASSING, *STAYING])
    options = parser.parse_args()
    names = options.only or [*PASSING, *STAYING]
    with ThreadPoolExecutor(len(names)) as pool:
        for name, line in zip(names, pool.map(partial(measure, options), names), strict=True):
            sys.stdout.write(f"{name:10} {line}\n")


if __name__ == "__main__":
    main()
