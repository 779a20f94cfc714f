"""The core encodes and decodes the examples of the protocol's pages, byte for byte."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from protocol_page import block, codes, columns, example, example_frame, kinds, names

from ringway.core import figures, replies, requests
from ringway.core.codes import RETRY_AFTER, Code, Kind
from ringway.core.fields import Fields
from ringway.core.frames import HEADER, frame
from ringway.core.options import Options
from ringway.core.records import Blob, NewMessage
from ringway.core.replies import Delivery, Placed, Run, Settled
from ringway.core.routing import partition_of_name

QUEUE = 0x0000000101000002
LEASE = 0x0000000101000005
PUSHES = 0x0000000101000003
OTHER = 0x0000000201000004
BLOB = Blob(0x0000000101000006, 12)

HELLO = NewMessage("hello").record()
OK = NewMessage("ok", headers={"type": "new"}).record()
KEYED = [NewMessage("hi", key="c-17").record(), NewMessage("later", delay=60).record()]
ALL = Options(
    deliveries_max=5,
    when_full="hold",
    priorities="weighted",
    dead_letter_expired=True,
    ttl=86_400,
    backoff=1,
    backoff_max=60,
    dedup=600,
    dedup_max=500_000,
    keep=3600,
    keep_messages=100_000,
    keep_bytes=67_108_864,
    spread=4,
    spread_order="per-key",
)
BOUNDED = Options(
    messages_max=1_000_000, bytes_max=268_435_456, deliveries_max=5, when_full="drop-oldest"
)

REQUESTS: dict[str, requests.Request[Any]] = {
    "greet": requests.greet(b"secret"),
    "declare": requests.declare("emails", None),
    "declare-with-options": requests.declare("events", BOUNDED),
    "open": requests.open_queue("emails"),
    "alter": requests.alter(QUEUE, ALL),
    "describe": requests.describe(QUEUE),
    "rename": requests.rename(QUEUE, "mail"),
    "pause": requests.pause(QUEUE, "puts"),
    "put": requests.put(QUEUE, [HELLO, OK]),
    "put-by-producer": requests.put(QUEUE, KEYED, (0x5EED, 41)),
    "take": requests.take(QUEUE, 10, wait=5),
    "subscribe": requests.subscribe(QUEUE, 0, 100, 1_048_576, 20, 60, 50),
    "credit": requests.credit(QUEUE, PUSHES, 200, 1_048_576),
    "unsubscribe": requests.unsubscribe(QUEUE, PUSHES),
    "ack": requests.ack(QUEUE, LEASE, [0, 1]),
    "nack": requests.nack(QUEUE, LEASE, [8, 7, 1]),
    "nack-later": requests.nack(QUEUE, LEASE, [0], 5),
    "extend": requests.extend(QUEUE, LEASE, 60),
    "transfer": requests.transfer(QUEUE, LEASE, [0], OTHER, [NewMessage("done").record()]),
    "group": requests.group(QUEUE, 1, "audit", flags=2),
    "groups": requests.groups(QUEUE),
    "bind": requests.bind(QUEUE, "orders.*.eu"),
    "unbind": requests.unbind(QUEUE, "orders.*.eu"),
    "bindings": requests.bindings(limit=100),
    "publish": requests.publish("orders.new.eu", [HELLO]),
    "stat": requests.stat(QUEUE),
    "list": requests.listing(prefix="em", limit=100),
    "purge": requests.purge(QUEUE),
    "delete": requests.delete(QUEUE),
    "browse": requests.browse(QUEUE, 0, "ready", limit=10),
    "remove": requests.remove(QUEUE, [7, 0x8000000000000000]),
    "ping": requests.ping(),
    "echo": requests.echo(b"abc"),
    "upload": requests.upload(QUEUE, 0, 0, 12, b"first "),
    "upload-next": requests.upload(QUEUE, BLOB.id, 6, 12, b"second"),
    "put-blob": requests.put(QUEUE, [NewMessage(blob=BLOB).record()]),
    "download": requests.download(QUEUE, BLOB.id, 6, 65_536),
    "finish": requests.done(QUEUE, LEASE, 2, b"paid"),
    "control": requests.control(QUEUE, "controls", {}),
    "report": requests.report(QUEUE, '{"pid":7}'),
    "workflow": requests.workflow(QUEUE, '{"start":{"id":"4711","input":"7"}}'),
}
SHOWN = {name.removesuffix("-request") for name in names() if name.endswith("-request")} - {"move"}
"""The examples of the page that the client sends."""


@pytest.mark.parametrize("name", sorted(SHOWN))
def test_request(name: str) -> None:
    expected = example(f"{name}-request")
    _, kind, _, _, stream, number = HEADER.unpack_from(expected)
    assert (kind, stream) == (REQUESTS[name].kind, 3 if name == "echo" else 0)
    if name != "echo":
        assert frame(kind, number, REQUESTS[name].body) == expected
    assert REQUESTS[name].body == expected[HEADER.size :]


def placed(*runs: Run, duplicate: bool = False) -> Placed:
    return Placed(runs, duplicate)


SCHEDULED = 0x8000000000000000
EMPTY = Delivery(0, 0, 0, [])
REPLIES: dict[str, Any] = {
    "declare": QUEUE,
    "open": QUEUE,
    "alter": None,
    "describe": replies.Description("emails", ALL, "puts", 2),
    "rename": QUEUE,
    "pause": None,
    "put": placed(Run(0, 2, "stored")),
    "put-in-runs": placed(Run(2, 1, "stored"), Run(SCHEDULED, 1, "scheduled")),
    "put-again": placed(Run(2, 1, "duplicate"), Run(SCHEDULED, 1, "duplicate"), duplicate=True),
    "take-empty": EMPTY,
    "subscribe": PUSHES,
    "credit": None,
    "unsubscribe": 2,
    "ack": Settled(2, 0, 0),
    "nack": Settled(0, 1, 2),
    "extend": (60, 2),
    "transfer": replies.Transferred(Settled(1, 0, 0), placed(Run(9, 1, "stored"))),
    "group": (1, 1),
    "bind": 1,
    "unbind": 1,
    "bindings": replies.Page(0, [replies.Binding(QUEUE, "orders.*.eu")]),
    "publish": (2, 1, 1),
    "list": replies.Page(0, [replies.Listed("emails", QUEUE, 0, 2)]),
    "purge": 3,
    "delete": 2,
    "remove": (1, 1),
    "ping": None,
    "echo": b"abc",
    "upload": (BLOB.id, 6),
    "download": b"second",
    "finish": Settled(1, 0, 0),
    "control": {"rate": "10/s"},
    "report": None,
    "workflow": '{"id":"4711","started":true}',
}


@pytest.mark.parametrize("name", [name for name in REPLIES if f"{name}-reply" in names()])
def test_reply(name: str) -> None:
    came = example_frame(f"{name}-reply")
    asked = next(request for request in REQUESTS.values() if request.kind | 0x80 == came.kind)
    assert came.code == 0
    assert asked.read(Fields(came.body)) == REPLIES[name]


def read(name: str, how: Callable[[Fields], Any]) -> Any:
    return how(Fields(example_frame(f"{name}-reply").body))


def test_greeting() -> None:
    greeting = read("greet", replies.read_greeting)
    assert (greeting.shard, greeting.heartbeat) == (1, 15)
    assert greeting.requests_in_flight_max == 1024
    assert (greeting.shard_hosts, greeting.dataset) == (("", ""), 7)
    assert greeting.partitions == (0, 1)


def test_deliveries() -> None:
    delivery = read("take", replies.read_delivery)
    assert (delivery.lease, delivery.seconds, delivery.dropped) == (LEASE, 30, 0)
    assert [(m.sequence, m.deliveries) for m in delivery.messages] == [(0, 1), (1, 1)]
    assert [m.record.payload for m in delivery.messages] == [b"hello", b"ok"]
    assert delivery.messages[1].record.headers == [("type", b"new")]
    assert read("subscribe-delivery", replies.read_delivery).dropped == 7


def test_browse_and_figures() -> None:
    [shown] = read("browse", replies.read_browsed).entries
    assert (shown.sequence, shown.put, shown.state, shown.payload) == (2, 1.79e9, "ready", b"hello")
    [group] = read("groups", replies.read_groups)
    assert (group.name, group.figures["leased"], group.figures["waiting_takes"]) == (
        "default",
        2,
        1,
    )
    [stat] = read("stat", requests.stat(QUEUE).read)
    assert (stat["leased"], stat["oldest_age_ms"], stat["messages"]) == (2, 1500, 2)


def test_tables_of_figures() -> None:
    for title, mine in [
        ("figure of a queue", figures.QUEUE),
        ("figure of a shard", figures.SHARD),
        ("figure of a group", figures.GROUP),
    ]:
        assert columns(title) == mine.split()


def test_codes() -> None:
    mine = [(code, code.name.replace("_", ""), RETRY_AFTER.get(code)) for code in Code]
    assert mine == [(code, name.upper(), pause) for code, name, pause in codes()]


def test_kinds() -> None:
    mine = [(kind, kind.name) for kind in Kind if kind != Kind.GOODBYE]
    assert mine == [(at, name.upper()) for at, name in kinds()]


def test_routing() -> None:
    for name, _, _, *expected in block("shards"):
        for pair in expected:
            partitions, partition = map(int, pair.split(":"))
            assert partition_of_name(name, partitions) == partition, name


def test_goodbye_is_no_kind_of_request() -> None:
    assert example_frame("goodbye").kind == Kind.GOODBYE | 0x80
