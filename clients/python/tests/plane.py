"""Several shards in the event loop of a test. Each answers a request with its own number."""

from __future__ import annotations

import asyncio
import struct
from contextlib import suppress

from ringway.core.codes import REPLY, Code, Kind
from ringway.core.frames import HEADER, FrameReader, frame

SUBSCRIPTION = 0x0000_0001_0000_0001
"""The id of every subscription."""


def greeting(shard: int, shards: int, partitions: bytes, start: int = 1, version: int = 6) -> bytes:
    """The body of a reply to a greeting; ``partitions`` has the shard of each partition."""
    limits = 1 << 20, 1 << 16, 4096, 1024, 8 << 20, 15_000
    body = struct.pack("<HH6IH2x", version, shard, *limits, shards) + bytes(shards)
    body += struct.pack("<H2x", len(partitions)) + partitions
    return body + struct.pack("<41xQ", start) + bytes(1 + shards)


class Plane:
    """A greeting that asks for no shard leads to shard 0."""

    def __init__(self, shards: int, partitions: bytes) -> None:
        self.shards = shards
        self.partitions = partitions
        self._starts = 1
        self.open: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def __aenter__(self) -> Plane:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await self._disconnect()

    async def restart(self, shards: int, partitions: bytes) -> None:
        """Ends all connections, and greets new ones with these shards and partitions."""
        self.shards, self.partitions = shards, partitions
        self._starts += 1
        await self._disconnect()

    async def _disconnect(self) -> None:
        for writer in self.open.values():
            writer.close()
        await asyncio.gather(*self.open)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        shard = 0
        task = asyncio.current_task()
        assert task, "a server runs this in a task"
        self.open[task] = writer
        frames, is_subscribed = FrameReader(), False
        with suppress(ConnectionError):
            while data := await reader.read(65_536):
                for one in frames.feed(data):
                    if one.kind == Kind.GREET and 0 < one.stream & 0x3FF <= self.shards:
                        shard = (one.stream & 0x3FF) - 1
                    is_subscribed |= one.kind == Kind.SUBSCRIBE
                    if one.kind in (Kind.CREDIT, Kind.UNSUBSCRIBE) and not is_subscribed:
                        code = Code.NO_SUCH_LEASE
                        writer.write(HEADER.pack(0, one.kind | REPLY, 0, code, 0, one.request))
                    else:
                        body = self._answer(one.kind, shard)
                        writer.write(frame(one.kind | REPLY, one.request, body))
        del self.open[task]
        writer.close()

    def _answer(self, kind: int, shard: int) -> bytes:
        if kind == Kind.GREET:
            return greeting(shard, self.shards, self.partitions, self._starts)
        return struct.pack("<Q", SUBSCRIPTION if kind == Kind.SUBSCRIBE else shard)
