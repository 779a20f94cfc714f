"""Several shards in the event loop of a test. Each answers a request with its own number."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from ringway.core.codes import REPLY, Code, Kind
from ringway.core.frames import HEADER, FrameReader, frame

SUBSCRIPTION = 0x0000_0001_0000_0001
"""The id of every subscription."""


def greeting(version: int, shard: int, addresses: Sequence[str], partitions: bytes) -> bytes:
    """The body of a reply to a greeting; ``partitions`` has the shard of each partition."""
    limits = 1 << 20, 1 << 16, 4096, 1024, 8 << 20, 15_000
    body = struct.pack("<HH6IHH", version, shard, *limits, len(addresses), 0)
    body += b"".join(bytes([len(address)]) + address.encode() for address in addresses)
    if version > 1:
        body += struct.pack("<HH", len(partitions), 0) + partitions
    return body


class Plane:
    """Has an address for clients, which leads to the shard ``first``, and one for each shard."""

    def __init__(
        self, shards: int, partitions: bytes, version: int = 2, has_addresses: bool = True
    ) -> None:
        self.shards = shards
        self.partitions = partitions
        self.first = 0
        self.connections = 0
        """The number of connections since the last restart."""
        self._version = version
        self._has_addresses = has_addresses
        self._addresses: list[str] = []
        self._own = list(range(8))
        """The index of each shard's address."""
        self._servers: list[asyncio.Server] = []
        self._open: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    @property
    def address(self) -> str:
        """The address for clients."""
        return self._addresses[-1]

    async def __aenter__(self) -> Plane:
        for shard in (*range(8), None):
            server = await asyncio.start_server(partial(self._serve, shard), "127.0.0.1", 0)
            self._servers.append(server)
            self._addresses.append(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            server.close()
        await self._disconnect()

    async def restart(self, shards: int, partitions: bytes, first: int) -> None:
        """Ends all connections, and greets new ones with these shards and partitions."""
        self.shards, self.partitions, self.first = shards, partitions, first
        self.connections = 0
        await self._disconnect()

    async def renumber(self) -> None:
        """Ends all connections, and gives each shard's address to the shard before it."""
        self._own = self._own[1:] + self._own[:1]
        await self.restart(self.shards, self.partitions, self.first)

    async def _disconnect(self) -> None:
        for writer in self._open.values():
            writer.close()
        await asyncio.gather(*self._open)

    async def _serve(
        self, own: int | None, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        shard = self.first if own is None else self._own.index(own)
        self.connections += 1
        task = asyncio.current_task()
        assert task, "a server runs this in a task"
        self._open[task] = writer
        frames, is_subscribed = FrameReader(), False
        with suppress(ConnectionError):
            while data := await reader.read(65_536):
                for one in frames.feed(data):
                    is_subscribed |= one.kind == Kind.SUBSCRIBE
                    if one.kind in (Kind.CREDIT, Kind.UNSUBSCRIBE) and not is_subscribed:
                        code = Code.NO_SUCH_LEASE
                        writer.write(HEADER.pack(0, one.kind | REPLY, 0, code, 0, one.request))
                    else:
                        body = self._answer(one.kind, shard)
                        writer.write(frame(one.kind | REPLY, one.request, body))
        del self._open[task]
        writer.close()

    def _answer(self, kind: int, shard: int) -> bytes:
        if kind == Kind.GREET:
            addresses = [self._addresses[own] if self._has_addresses else "" for own in self._own]
            return greeting(self._version, shard, addresses[: self.shards], self.partitions)
        return struct.pack("<Q", SUBSCRIPTION if kind == Kind.SUBSCRIBE else shard)
