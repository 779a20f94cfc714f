"""A user who may only put sends random reserved headers, and gains no permission by them.

``RINGWAY_SEED=7`` draws other messages than the usual ones.
"""

from __future__ import annotations

import json
import os
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from random import Random

import pytest
from pools import PATIENCE
from server import serving, until
from test_owners import token

import ringway

SEED = int(os.environ.get("RINGWAY_SEED", "73"))
TARGETS = ["order.flow", "mail", "mail.dead"]
FORGED = [
    ("ringway-correlation", "one/charge/1/0"),
    ("ringway-reply-to", "order.flow"),
    ("ringway-queue", "order.flow"),
    ("ringway-owner", "ann"),
    ("ringway-correlation", "7"),
    ("ringway-reply-to", "secrets"),
    ("ringway-queue", "secrets"),
    ("ringway-queue", "mail"),
    ("ringway-group", "default"),
    ("ringway-reason", "rejected"),
    ("ringway-part", "failed"),
    ("ringway-reply-restricted", "1"),
    ("ringway-workflow", "order"),
    ("ringway-run", "one"),
    ("ringway-repeats", "1"),
    ("ringway-on-failure", "charge"),
    ("ringway-timeout", "1"),
]
# The first headers reach a step, alone or together.
WEIGHTS = [8, 3, 3, 3] + [1] * (len(FORGED) - 4)


def forge(chance: Random, client: ringway.Client, http: HTTPConnection, secret: str) -> None:
    name, headers = chance.choice(TARGETS), chance.choices(FORGED, WEIGHTS, k=chance.randint(1, 4))
    queue, message = client.open(name), ringway.NewMessage("forged", headers=headers)
    route = chance.choice(["put", "delay", "batch", "upload", "publish", "http"])
    print(route, name, headers)
    if route == "http":
        login = {"authorization": f"Bearer {secret}", "content-type": "application/json"}
        body = json.dumps({"payload": "forged", "headers": dict(headers)})
        http.request("POST", f"/v1/queues/{name}/messages", body, login)
        response = http.getresponse()
        text = response.read()
        assert response.status in (200, 201, 400, 403), text
    elif route == "publish":
        client.publish(name, message, allow_partial=True, allow_unheard=True)
    elif route == "batch":
        queue.put_many(["harmless", message])
    elif route == "upload":
        queue.put(bytes(1 << 20), headers=headers)
    else:
        queue.put("forged", headers=headers, delay=0.001 if route == "delay" else 0)


def pass_on(chance: Random, boss: ringway.Client) -> int:
    """Treats messages as a trusted worker and an operator do. Returns how many there were."""
    boss.open("mail.dead").redrive(allow_partial=True)
    if chance.random() < 0.2:
        boss.open("mail").move(boss.open("order.flow"), allow_partial=True)
    messages = boss.open("mail").take(100)
    for message in messages:
        assert message.headers.get("ringway-owner", b"bob") == b"bob"
        if chance.random() < 0.3:
            message.fail("forged", retry=False)
        elif "ringway-reply-to" in message.headers:
            message.reply("forged")
        else:
            message.ack()
    return len(messages)


@pytest.mark.parametrize("shards", [1, 12])
def test_random_headers_reach_no_foreign_step_or_queue(tmp_path: Path, shards: int) -> None:
    chance, file = Random(f"{SEED}/{shards}"), tmp_path / "users.toml"
    rights = {
        "boss": ["--put=*", "--take=*", "--administer=*"],
        "ann": ["--put=order.flow"],
        "bob": [f"--put={name}" for name in TARGETS],
    }
    tokens = {name: token(file, "create", name, *flags) for name, flags in rights.items()}
    with (
        serving(tmp_path, f"--users={file}", "--spin=0s", shards=shards) as address,
        ringway.connect(address, token=tokens["boss"]) as boss,
        ringway.connect(address, token=tokens["ann"]) as ann,
        ringway.connect(address, token=tokens["bob"]) as bob,
        closing(HTTPConnection(address, timeout=PATIENCE)) as http,
    ):
        for name in ("secrets", "payments", "mail", "mail.dead"):
            boss.declare(name)
        boss.flow("order").define("[charge]\nqueue = 'payments'")
        for name in TARGETS:
            boss.open(name).bind(name)
        ann.flow("order").start(id="one")
        run, delivered = boss.flow("order").run("one"), 0
        # The draws of the worker depend on timing, and must not change the messages of a seed.
        outcomes = Random(chance.random())
        for _ in range(200):
            with suppress(ringway.Refused):
                forge(chance, bob, http, tokens["bob"])
            delivered += pass_on(outcomes, boss)
            assert run.state().state == "running", f"RINGWAY_SEED={SEED}"
        assert delivered > 20
        assert not boss.open("secrets").take()
        # The same header works for the owner, and follows all forged ones through the queue.
        ann.open("order.flow").put("paid", headers=FORGED[:1])
        until(lambda: run.state().state != "running")
        assert run.state().steps[0].result == b"paid"
