"""The decisions of a link, without a socket and without waiting, since time is an argument."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Any

import pytest
from protocol_page import example

import ringway
from ringway.core import requests
from ringway.core.codes import GOODBYE, Code, Kind
from ringway.core.fields import Fields
from ringway.core.frames import HEADER, Frame, FrameReader, frame
from ringway.core.lease import Lease
from ringway.core.link import PAUSE, PAUSE_MAX, Link
from ringway.core.replies import read_delivery
from ringway.core.subscription import Subscription
from ringway.core.ticket import Ticket, Waiter
from ringway.errors import ConnectionLost, Fate, Unreachable

BROKEN = ConnectionLost("it broke")


class Answer:
    """A waiter that stores its result."""

    def __init__(self) -> None:
        self.result: object = None
        self.error: Exception | None = None

    def done(self) -> bool:
        return self.result is not None or self.error is not None

    def set_result(self, result: object, /) -> None:
        self.result = result

    def set_exception(self, exception: Exception, /) -> None:
        self.error = exception


@pytest.fixture
def link() -> Link:
    """A link with a connection."""
    link = Link()
    connect(link)
    return link


def connect(link: Link, now: float = 0) -> None:
    link.opened(now)
    link.received(example("greet-reply"), now)


def ask(link: Link, request: requests.Request[Any], now: float = 0) -> Answer:
    answer: Waiter = Answer()
    link.submit(Ticket(request, answer), now)
    assert isinstance(answer, Answer)
    return answer


def sent(link: Link, now: float = 0) -> Iterator[Frame]:
    return FrameReader().feed(link.outgoing(now))


def refusal(kind: int, code: int, request: int = 0) -> bytes:
    return HEADER.pack(2, kind, 0, code, 0, request) + b"no"


PUT = requests.put(1, [b"x"])


def numbered(window: float) -> requests.Request[Any]:
    return requests.put(1, [b"x"], (1, 0), repeat_for=window)


def test_what_can_be_repeated_is_sent_again_first_and_in_order(link: Link) -> None:
    answers = [ask(link, request) for request in (numbered(60), PUT, requests.ping())]
    first = [one.kind for one in sent(link)]
    ask(link, requests.echo(b""))
    link.lost(BROKEN, 1)
    assert first == [Kind.PUT, Kind.PUT, Kind.PING]
    assert [answer.done() for answer in answers] == [False, True, False]
    assert isinstance(answers[1].error, ConnectionLost)
    assert answers[1].error.fate is Fate.UNKNOWN
    connect(link)
    assert [one.kind for one in sent(link)] == [Kind.PUT, Kind.PING, Kind.ECHO]


@pytest.mark.parametrize("lost, connected", [(61, 62), (1, 61)])
def test_a_put_is_not_repeated_when_the_queue_may_have_forgotten_it(
    link: Link, lost: float, connected: float
) -> None:
    answer = ask(link, numbered(60), now=0)
    link.outgoing(0)
    link.lost(BROKEN, lost)
    connect(link, connected)
    assert link.outgoing(connected) == b""
    assert isinstance(answer.error, ConnectionLost)


def test_who_refuses_a_repeat_says_nothing_about_the_first_time(link: Link) -> None:
    for is_repeat, fate in ((False, Fate.REFUSED), (True, Fate.UNKNOWN)):
        answer = ask(link, numbered(60))
        [request] = sent(link)
        if is_repeat:
            link.lost(BROKEN, 1)
            connect(link)
            [request] = sent(link)
        link.received(refusal(Kind.PUT | 0x80, Code.DRAINING, request.request), 2)
        assert isinstance(answer.error, ringway.Draining)
        assert answer.error.fate is fate


def test_a_request_that_the_server_does_not_know_is_not_repeated(link: Link) -> None:
    upload = ask(link, requests.upload(1, 0, 0, 0, b"x"))
    link.outgoing(0)
    link.received(refusal(GOODBYE, Code.UNKNOWN_KIND), 0)
    link.lost(BROKEN, 0)
    assert isinstance(upload.error, ringway.Unsupported)
    assert upload.error.fate is Fate.REFUSED


def test_requests_beyond_the_limit_wait_and_takes_leave_room(link: Link) -> None:
    take = requests.take(1, wait=30)
    for _ in range(2000):
        ask(link, take)
    ask(link, requests.ping())
    kinds = [one.kind for one in sent(link)]
    assert kinds == [Kind.TAKE] * 512 + [Kind.PING]
    assert len(link.waiting) == 2000 - 512


def test_pauses_double_and_end(link: Link) -> None:
    pauses = []
    for _ in range(12):
        link.lost(Unreachable("no server listens"), 0)
        pauses.append(link.pause())
    assert PAUSE / 2 <= pauses[0] <= PAUSE * 2
    assert pauses[0] < pauses[3] < pauses[6]
    assert PAUSE_MAX / 2 <= pauses[-1] <= PAUSE_MAX


def test_silence_is_asked_about_and_ends(link: Link) -> None:
    assert link.is_alive(5, heartbeat=15)
    assert list(sent(link)) == []
    assert link.is_alive(10, heartbeat=15)
    [ping] = sent(link)
    assert ping.kind == Kind.PING
    assert not link.is_alive(31, heartbeat=15)
    link.received(frame(Kind.PING | 0x80, ping.request), 31)
    assert link.is_alive(32, heartbeat=15)


def test_bytes_may_come_one_by_one() -> None:
    link = Link()
    link.opened(0)
    for byte in example("greet-reply"):
        link.received(bytes([byte]), 0)
    assert link.greeting and link.greeting.identity.start == 7


@pytest.mark.parametrize(
    "hostile",
    [
        b"\xff\xff\xff\x7f" + bytes(12),
        frame(Kind.PING | 0x80, 99),
        frame(Kind.TAKE | 0x80, 1, bytes(5)),
        frame(Kind.PING | 0x80, 1),
    ],
    ids=["too long", "no request", "too short", "another kind"],
)
def test_bytes_that_make_no_sense(link: Link, hostile: bytes) -> None:
    answer = ask(link, requests.take(1))
    link.outgoing(0)
    with pytest.raises(ringway.ProtocolBroken):
        link.received(hostile, 0)
    assert answer.done() == (hostile[12] == 1), "no caller waits without end"


def test_takes_under_a_lease_are_repeated_and_others_are_not() -> None:
    assert requests.take(1).repeat_for == inf
    assert requests.take(1, acknowledged=True).repeat_for == 0


def test_a_repeated_take_waits_only_for_the_rest_of_its_time(link: Link) -> None:
    ask(link, requests.take(1, 2, wait=15, lease=3))
    for now, left in (0, 15), (10, 5), (20, 0):
        assert [one.body for one in sent(link, now)] == [requests.take(1, 2, left, 3).body]
        link.lost(BROKEN, now)
        connect(link, now)


def test_unread_pushes_return_on_the_next_connection(link: Link) -> None:
    delivery = read_delivery(Fields(example("take-reply")[HEADER.size :]))
    push = Subscription(requests.subscribe(1), Answer(), lambda _, it: Lease(1, it))
    link.pushes[7] = push
    push.deliver(delivery)
    link.lost(BROKEN, 0)
    connect(link)
    back = requests.not_begun(1, delivery.lease, range(len(delivery.messages)))
    assert [one.body for one in sent(link)] == [back.body, push.request.body]


@pytest.mark.parametrize("name", ["retry", "delete", "run_schedule", "remove_schedule"])
def test_a_control_that_could_act_twice_is_not_repeated(link: Link, name: str) -> None:
    once, cancel = (ask(link, requests.control(1, it, "id")) for it in (name, "cancel"))
    sent(link)
    link.lost(BROKEN, 0)
    assert isinstance(once.error, ringway.ConnectionLost) and not cancel.done()
