"""Arguments are converted if they are clear, and otherwise refused before anything is sent."""

from __future__ import annotations

import asyncio
import io
import json
import time
from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

import ringway
from ringway.network.settings import Settings, host_and_port

SOON = datetime(2030, 1, 1, tzinfo=timezone.utc)
ID = UUID(int=7)


@pytest.mark.parametrize(
    "payload, arrives",
    [
        ("é", "é".encode()),
        (bytearray(b"x"), b"x"),
        (memoryview(b"x"), b"x"),
        (io.BytesIO(b"file"), b"file"),
        (io.StringIO("text file"), b"text file"),
        ([b"a", b"b"], b"ab"),
        (iter([b"a", bytearray(b"b")]), b"ab"),
    ],
)
def test_payloads(address: str, name: str, payload: Any, arrives: bytes) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put(payload)
        assert [message.payload for message in queue.take(10)] == [arrives]


@pytest.mark.parametrize(
    "put, expected",
    [
        (lambda queue: queue.put(b"", key=42), {"key": b"42"}),
        (lambda queue: queue.put(b"", key=ID), {"key": str(ID).encode()}),
        (lambda queue: queue.put(b"", headers={"n": 5}), {"headers": {"n": b"5"}}),
        (lambda queue: queue.put(b"", headers=[("n", "x")]), {"headers": {"n": b"x"}}),
        (lambda queue: queue.put(b"", ttl=timedelta(minutes=1)), {"ttl": 60}),
        (lambda queue: queue.put(b"", ttl=Decimal("1.5")), {"ttl": 1.5}),
        (lambda queue: queue.put(b"", ttl="2m"), {"ttl": 120}),
        (lambda queue: queue.put(b"", ttl=None, delay=None, headers=None), {"ttl": 0}),
        (lambda queue: queue.put(b"", priority="3"), {"priority": 3}),
        (lambda queue: queue.put_many("one message"), {"payload": b"one message"}),
        (lambda queue: queue.put_many(b"one message"), {"payload": b"one message"}),
        (lambda queue: queue.put(b"", at=time.time() - 1), {"payload": b""}),
        (lambda queue: queue.put(b"", at="2020-01-01T00:00:00Z"), {"payload": b""}),
    ],
)
def test_attributes(
    address: str, name: str, put: Callable[[Any], Any], expected: dict[str, Any]
) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        put(queue)
        [message] = queue.take(10)
        found = {"ttl": message._record.ttl, "payload": message.payload}
        found |= {key: getattr(message, key) for key in ("key", "priority", "headers")}
        assert found | expected == found


def test_options(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        options: dict[str, Any] = {
            "lease": timedelta(seconds=5),
            "ttl": "1h",
            "messages_max": 1e6,
            "when_full": "Drop_Oldest",
            "backoff": None,
        }
        found = client.declare(name, **options).describe().options
        assert (found.lease, found.ttl, found.messages_max) == (5, 3600, 1_000_000)
        assert (found.when_full, found.backoff) == ("drop-oldest", 0)
        options = {"lease": timedelta(seconds=7)}
        client.open(name).alter(**options)
        assert client.open(name).describe().options.lease == 7


REFUSED: list[tuple[str, Callable[[Any, Any], Any]]] = [
    ("payload.*json.dumps", lambda client, queue: queue.put({"a": 1})),
    ("payload.*str", lambda client, queue: queue.put(5)),
    ("payload is None", lambda client, queue: queue.put(None)),
    ("payload is True", lambda client, queue: queue.put(True)),
    ("payload.*open", lambda client, queue: queue.put(Path("film.mp4"))),
    ("payload.*put_many", lambda client, queue: queue.put(["a", "b"])),
    ("payload.*put_many", lambda client, queue: queue.put(ringway.NewMessage(b"x"))),
    ("payload.*json.dumps", lambda client, queue: queue.put_many([b"x", {"a": 1}])),
    ("payload.*str", lambda client, queue: queue.put_many([5])),
    ("messages", lambda client, queue: queue.put_many({"a": 1})),
    ("messages", lambda client, queue: client.publish("x", 5)),
    ("key", lambda client, queue: queue.put(b"", key=1.5)),
    ("headers", lambda client, queue: queue.put(b"", headers="a=b")),
    (r"headers\['a'\]", lambda client, queue: queue.put(b"", headers={"a": None})),
    ("priority", lambda client, queue: queue.put(b"", priority=8)),
    ("priority", lambda client, queue: queue.put(b"", priority=True)),
    ("ttl.*from 0", lambda client, queue: queue.put(b"", ttl=-1)),
    ("ttl", lambda client, queue: queue.put(b"", ttl="soon")),
    ("delay.*time of day", lambda client, queue: queue.put(b"", delay=SOON)),
    ("at.*delay", lambda client, queue: queue.put(b"", at=timedelta(seconds=5))),
    ("at.*milliseconds", lambda client, queue: queue.put(b"", at=time.time() * 1000)),
    ("at.*datetime", lambda client, queue: queue.put(b"", at=date(2030, 1, 1))),
    ("at.*datetime", lambda client, queue: queue.put(b"", at="tomorrow")),
    ("count", lambda client, queue: queue.take("many")),
    ("count", lambda client, queue: queue.take(1.5)),
    ("wait", lambda client, queue: queue.take(wait=-1)),
    ("wait", lambda client, queue: queue.take(wait=float("nan"))),
    ("lease.*most", lambda client, queue: queue.take(lease=1e9)),
    ("timeout", lambda client, queue: queue.take(timeout=-1)),
    ("timeout", lambda client, queue: queue.stat() and client.ping(b"5")),
    ("ttl is 0", lambda client, queue: queue.put(b"", ttl=0)),
    ("ttl is 0", lambda client, queue: queue.put_many([ringway.NewMessage(ttl=0.0)])),
    ("prefetch", lambda client, queue: queue.consume(prefetch=0)),
    ("idle", lambda client, queue: queue.consume(idle=[])),
    ("credit", lambda client, queue: queue.subscribe("all")),
    ("name is None", lambda client, queue: client.open(None)),
    ("name is a int", lambda client, queue: client.declare(5)),
    ("lease", lambda client, queue: client.declare("x", lease=b"5")),
    ("when_full.*'reject'", lambda client, queue: client.declare("x", when_full="wait")),
    ("level.*'durable'", lambda client, queue: client.declare("x", level="safe")),
    ("state.*'leased'", lambda client, queue: [*queue.browse("done")]),
    ("start.*'latest'", lambda client, queue: queue.group("g", start="newest")),
    ("to is 'other'", lambda client, queue: queue.move("other")),
    ("a sequence", lambda client, queue: queue.remove([b"7"])),
    ("a sequence", lambda client, queue: queue.remove(b"12")),
    ("header has no name", lambda client, queue: queue.move(header=("", ""))),
    ("header is", lambda client, queue: queue.move(header="ab")),
    ("headers is", lambda client, queue: queue.put(b"", headers=["id"])),
]


def test_a_text_is_one_sequence(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many([b""] * 20)
        before = {message.sequence for message in queue.browse()}
        text: Any = "12"
        assert queue.remove(text).removed == queue.remove(7).removed == 1
        assert before - {message.sequence for message in queue.browse()} == {7, 12}


def test_each_error_names_the_argument(address: str, name: str) -> None:
    """None of these calls waits for a timeout, or leaves anything in the queue."""
    with ringway.connect(address) as client:
        queue = client.declare(name)
        for words, call in REFUSED:
            start = time.monotonic()
            with pytest.raises(ringway.InvalidArgument, match=words) as refused:
                call(client, queue)
            assert refused.value.fate is ringway.Fate.NOT_SENT
            assert isinstance(refused.value, TypeError) and isinstance(refused.value, ValueError)
            assert time.monotonic() - start < 5, words
        assert queue.stat()["puts"] == 0


def test_errors_with_asyncio(address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address) as client:
            queue: Any = await client.declare(name)
            with pytest.raises(ringway.InvalidArgument):
                await queue.put({"a": 1})
            with pytest.raises(ringway.InvalidArgument):
                await queue.take(timeout="soon")
            await queue.put(json.dumps({"a": 1}))

    asyncio.run(run())


@pytest.mark.parametrize(
    "address, expected",
    [
        ("localhost", ("localhost", 7311)),
        (" localhost:80 \n", ("localhost", 80)),
        ("localhost : 80", ("localhost", 80)),
        ("ringway://host", ("host", 7311)),
        ("HTTP://host:7400/", ("host", 7400)),
        ("::1", ("::1", 7311)),
        ("[::1]", ("::1", 7311)),
        ("[::1]:80", ("::1", 80)),
        ("http://[::1]:80", ("::1", 80)),
        ("fe80::1%eth0", ("fe80::1%eth0", 7311)),
    ],
)
def test_addresses(address: str, expected: tuple[str, int]) -> None:
    assert host_and_port(address) == expected


@pytest.mark.parametrize(
    "address", ["::1:7311", "redis://host", "host:port", "a b", "http://host/v1", "[::1", 5, b"x"]
)
def test_what_is_no_address(address: Any) -> None:
    with pytest.raises(ringway.InvalidArgument, match="address"):
        ringway.connect(address)


@pytest.mark.parametrize(
    "address",
    [
        *("ringway://SECRET@host:73111", "SECRET@host", "ringwy://SECRET@host", "u:SECRET@host:1"),
        *("ringway://SECRET@", "ringway://SECRET@[::1", "ringway://a@SECRET,SECRET@host,host:x"),
        *("ringway://SECRET@a,ringway://SECRET@b", "ringway://host?token=SECRET"),
        *(b"ringway://SECRET@host", ["ringway://SECRET@host"]),
    ],
)
def test_no_error_shows_the_token(address: Any) -> None:
    with pytest.raises(ringway.InvalidArgument, match="address") as raised:
        ringway.connect(address)
    assert "SECRET" not in repr(raised.value)


def test_no_repr_shows_the_token() -> None:
    assert "SECRET" not in repr(Settings("ringway://SECRET@host", b"SECRET"))
    with pytest.raises(ringway.InvalidArgument, match="token is a tuple: "):
        ringway.connect(token=("SECRET",))  # type: ignore[arg-type]


def test_what_an_environment_does_not_set() -> None:
    ringway.connect(None, token=None)
    with pytest.raises(ringway.InvalidArgument, match="timeout"):
        ringway.connect(timeout=None)  # type: ignore[arg-type]
