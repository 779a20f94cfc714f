"""No header and no value of an option gives a user more than its permissions."""

from __future__ import annotations

import json
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from operating import take
from pools import PATIENCE
from server import PROGRAM, serving, until
from test_owners import token

import ringway
from ringway.core.codes import Kind
from ringway.core.frames import HEADER, frame

PERMISSIONS = {
    "boss": ("--put=*", "--take=*", "--administer=*"),
    "ann": ("--put=order.flow",),
    "bob": ("--put=order.flow", "--put=mail", "--put=mail.dead"),
    "worker": ("--put=order.flow", "--take=payments"),
}
Users = dict[str, ringway.Client]


@pytest.fixture
def users(tmp_path: Path) -> Iterator[Users]:
    file = tmp_path / "users.toml"
    tokens = {name: token(file, "create", name, *flags) for name, flags in PERMISSIONS.items()}
    with serving(tmp_path, f"--users={file}") as address, ExitStack() as stack:
        users = {
            name: stack.enter_context(ringway.connect(address, token=it))
            for name, it in tokens.items()
        }
        users["boss"].declare("mail")
        users["boss"].declare("payments")
        users["boss"].flow("order").define("[charge]\nqueue = 'payments'")
        yield users


def answer(instance: str) -> dict[str, str]:
    return {"ringway-correlation": f"{instance}/charge/1/0"}


def state(users: Users, instance: str) -> str:
    return users["boss"].flow("order").run(instance).state().state


def test_another_user_cannot_end_a_step(users: Users) -> None:
    users["ann"].flow("order").start(id="one")
    for queue, more in [
        ("order.flow", {}),
        ("order.flow", {"ringway-part": "failed"}),
        ("order.flow", {"ringway-owner": "ann"}),
        ("mail", {"ringway-reply-to": "order.flow"}),
    ]:
        with pytest.raises(ringway.Forbidden):
            users["bob"].open(queue).put("paid", headers=answer("one") | more)
    with pytest.raises(ringway.Refused):
        users["bob"].flow("order").run("one").signal("charge")
    assert state(users, "one") == "running"


@pytest.mark.parametrize("user", ["ann", "worker", "boss"])
def test_the_owner_and_a_worker_can_put_a_result(users: Users, user: str) -> None:
    users["ann"].flow("order").start(id="one")
    users[user].open("order.flow").put("paid", headers=answer("one"))
    until(lambda: state(users, "one") == "done")


def test_a_result_that_was_put_before_its_instance_is_checked_too(users: Users) -> None:
    flow = users["boss"].open("order.flow")
    flow.pause("takes")
    users["ann"].open("order.flow").put(id="one")
    users["bob"].open("order.flow").put("forged", headers=answer("one"))
    users["ann"].open("order.flow").put("paid", headers=answer("one"))
    flow.resume()
    until(lambda: users["boss"].flow("order").runs() and state(users, "one") == "done")
    assert users["boss"].flow("order").run("one").state().steps[0].result == b"paid"


def test_a_producer_chooses_neither_its_name_nor_the_target_of_a_redrive(users: Users) -> None:
    users["bob"].open("mail").put(headers={"ringway-queue": "payments", "ringway-owner": "ann"})
    headers = dict(take(users["boss"].open("mail")).headers)
    assert headers == {"ringway-source-queue": b"payments", "ringway-owner": b"bob"}


def test_a_producer_forges_no_sender_and_suppresses_no_dead_letter(users: Users) -> None:
    mail = users["boss"].open("mail")
    mail.alter(deliveries_max=1, track="1h")
    users["bob"].open("mail").put(id="a", headers={"sqs:sent": "7 1 ann", "ringway-repeats": "1"})
    message = take(mail)
    assert message.headers["sqs:sent"] == b"7 1 bob"
    message.fail("no paper")
    assert mail.job("a").wait(PATIENCE).state == "dead"
    with pytest.raises(ringway.Refused):
        users["bob"].open("mail").put(headers={"sqs:sent": "7" * 1011 + " 1 a"})


def lift(address: str, name: str) -> bool:
    """Sends the request with which SQS makes room. Returns whether the queue has no limits."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), PATIENCE) as link, link.makefile("rb") as file:

        def ask(kind: Kind, body: bytes) -> bytes:
            link.sendall(frame(kind, 1, body))
            return file.read(HEADER.unpack(file.read(HEADER.size))[0])

        ask(Kind.GREET, b"RWAY" + struct.pack("<4H", 4, 4, 0, 0))
        queue = ask(Kind.OPEN, name.encode())[:8]
        return bool(json.loads(ask(Kind.CONTROL, queue + b'{"queue":{"lift":{}}}')))


def test_chosen_limits_stay_although_they_equal_the_defaults(tmp_path: Path) -> None:
    data = f"--data={tmp_path / 'data'}"
    with serving(tmp_path, data) as address, ringway.connect(address) as client:
        client.declare("declared", bytes_max=1 << 30)
        client.declare("altered").alter(messages_max=10_000_000)
        client.declare("usual", lease=5)
        assert not lift(address, "declared")
    with serving(tmp_path, data, "--queue-bytes-max=1GiB") as address:
        assert not lift(address, "usual")
    with serving(tmp_path, data, shards=3) as address:
        assert [it for it in ("declared", "altered", "usual") if lift(address, it)] == ["usual"]


def test_only_a_refused_request_is_a_refusal_in_the_audit_log(tmp_path: Path) -> None:
    file, log = tmp_path / "users.toml", tmp_path / "audit"
    login = {"authorization": "Bearer " + token(file, "create", "shop", "--put=order.flow")}
    boss = token(file, "create", "boss", *PERMISSIONS["boss"])
    with serving(tmp_path, f"--users={file}", f"--audit-log={log}", shards=1) as address:
        with ringway.connect(address, token=boss) as client:
            client.flow("order").define("[a]\nsignal = true")
        paths = {"/metrics": 200, "/v1/workflows": 200, "/v1/queues/order.flow/messages": 403}
        for path, status in paths.items():
            with closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
                connection.request("GET", path, headers=login)
                assert connection.getresponse().status == status
        until(lambda: "'take'" in log.read_text(), explain=log.read_text)
    assert log.read_text().count('"event":"refused"') == 1


def test_a_user_who_may_not_wait_learns_that_its_instance_has_started(tmp_path: Path) -> None:
    file = tmp_path / "users.toml"
    boss, ann = (token(file, "create", name, *PERMISSIONS[name]) for name in ("boss", "ann"))
    with serving(tmp_path, f"--users={file}") as address:
        with ringway.connect(address, token=boss) as client:
            client.flow("order").define("[charge]\nqueue = 'payments'")
        words = f"flow start order x --id=7 --wait --address={address} --token={ann}".split()
        done = subprocess.run([PROGRAM, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "instance 7 has started" in done.stderr
