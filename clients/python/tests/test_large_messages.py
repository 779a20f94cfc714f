"""Payloads over 64 KiB."""

from __future__ import annotations

import asyncio
import hashlib
import os
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from server import MANUAL, Proxy
from test_page import examples

import ringway

MEBIBYTE = 1 << 20


def pieces(count: int, size: int) -> Iterator[bytes]:
    """A stream of varying bytes."""
    for number in range(count):
        yield hashlib.sha256(str(number).encode()).digest() * (size // 32)


def test_bytes_come_back(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        for size in (65_536, 65_537, 131_072, 3 * MEBIBYTE + 1):
            payload = os.urandom(size)
            queue.put(payload, headers={"size": str(size)})
            [message] = queue.take()
            assert (message.size, message.headers["size"]) == (size, str(size).encode())
            assert message.read() == payload
            if size > 65_536:
                with pytest.raises(ringway.TooLarge, match="read"):
                    message.payload  # noqa: B018
            message.ack()
        assert queue.stat()["messages"] == 0


def test_streams_are_never_held_whole(address: str, name: str, tmp_path: Path) -> None:
    """Sending and reading 6 MiB needs less than 2 MiB of memory."""
    expected = hashlib.sha256(b"".join(pieces(600, 10_240))).digest()
    with ringway.connect(address) as client:
        queue = client.declare(name)
        tracemalloc.start()
        queue.put(pieces(600, 10_240))
        found = hashlib.sha256()
        for message in queue.consume(idle=1):
            for chunk in message.chunks():
                found.update(chunk)
            message.ack()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert found.digest() == expected
        assert peak < 2 * MEBIBYTE


def test_with_asyncio(address: str, name: str) -> None:
    async def stream() -> AsyncIterator[bytes]:
        for piece in pieces(20, 10_240):
            yield piece

    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue = await client.declare(name)
            await queue.put(stream())
            [message] = await queue.take()
            assert await message.read() == b"".join(pieces(20, 10_240))

    asyncio.run(run())


def test_a_broken_connection_repeats_chunks(proxy: Proxy, name: str) -> None:
    def stream() -> Iterator[bytes]:
        for number, piece in enumerate(pieces(30, 65_536)):
            if number % 10 == 9:
                proxy.break_connections()
            yield piece

    with ringway.connect(proxy.address) as client:
        queue = client.declare(name, dedup=60)
        queue.put(stream())
        [message] = queue.take()
        assert message.read() == b"".join(pieces(30, 65_536))


def test_too_large_is_said_early(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        with pytest.raises(ringway.TooLarge):
            queue.put(bytes(17 * MEBIBYTE))


def test_the_example_of_the_page(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    film = os.urandom(MEBIBYTE)
    Path("film.mp4").write_bytes(film)
    code = examples(MANUAL / "docs" / "python.md", "python large")
    exec(code.replace("127.0.0.1:7311", address), {"ringway": ringway})
    assert Path("copy.mp4").read_bytes() == film
