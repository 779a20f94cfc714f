"""Lists of jobs in Python, on the command line and over HTTP."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any
from urllib.parse import urlencode

import pytest
from operating import client_fixture, command, http, take  # noqa: F401

import ringway

WAITING = [f"waiting-{number}" for number in range(230)]
DONE = [f"done-{number}" for number in range(120)]


def tenant_of(id: str) -> str:
    return "odd shop" if id[-1] in "13579" else "even"


@pytest.fixture
def queue(client: ringway.Client, name: str) -> ringway.Queue:
    """A queue with several pages of unfinished and of finished jobs."""
    queue = client.declare(name, track="1h")
    for id in [*DONE, "dead", "retrying", "running"]:
        queue.put(id=id, tenant=tenant_of(id))
        message = take(queue)
        if id in DONE:
            message.reply("a result")
        elif id == "dead":
            message.fail("no paper", retry=False)
        elif id == "retrying":
            message.fail("no paper", delay=3600)
    queue.put_many(ringway.NewMessage(id=id, tenant=tenant_of(id)) for id in WAITING)
    queue.put(id="scheduled", tenant="even", delay=3600)
    return queue


def by_python(queue: ringway.Queue, **wanted: Any) -> list[str]:
    return [job.id for job in queue.jobs(limit=1000, **wanted)]


def by_command(address: str, name: str, **wanted: str) -> list[str]:
    flags = [f"--{flag}={value}" for flag, value in wanted.items()]
    listed = json.loads(command(address, "job", "ls", name, "--json", "-n", "1000", *flags))
    assert not listed["more"]
    return [job["id"] for job in listed["jobs"]]


def by_http(address: str, name: str, **wanted: str) -> list[str]:
    ids: list[str] = []
    query = {**wanted, "limit": "37"}
    while True:
        status, page = http(address, "GET", f"/v1/job-list/{name}?{urlencode(query)}")
        assert status == 200 and len(page["jobs"]) <= 37
        ids += [job["id"] for job in page["jobs"]]
        if not page.get("next_cursor"):
            return ids
        query["cursor"] = page["next_cursor"]


def test_pages_states_and_tenants(queue: ringway.Queue, address: str, name: str) -> None:
    unfinished, finished = ["retrying", "running", *WAITING, "scheduled"], ["dead", *DONE[::-1]]
    ways: list[Callable[..., list[str]]] = [
        partial(by_python, queue),
        partial(by_command, address, name),
        partial(by_http, address, name),
    ]
    for listed in ways:
        ids = listed()
        assert sorted(ids[: len(unfinished)]) == sorted(unfinished)
        assert ids[len(unfinished) :] == finished
        assert listed(state="waiting") == WAITING
        assert listed(state="done") == DONE[::-1]
        for state in ("scheduled", "running", "retrying", "dead"):
            assert listed(state=state) == [state]
        assert listed(tenant="odd shop") == [id for id in ids if tenant_of(id) == "odd shop"]
        assert listed(state="done", tenant="even") == DONE[::2][::-1]
        assert listed(state="cancelled") == listed(tenant="unknown") == []


def test_counts_and_details(queue: ringway.Queue, address: str, name: str) -> None:
    assert [len(queue.jobs(limit=limit)) for limit in (0, 1, 101, 250)] == [0, 1, 101, 250]
    assert len(queue.jobs()) == 100
    [dead], [done] = queue.jobs(state="dead"), queue.jobs(state="done", limit=1)
    assert (dead.tenant, dead.attempts, dead.errors[-1].error) == ("even", 1, "no paper")
    assert (done.id, done.result) == (DONE[-1], None)
    listed = json.loads(command(address, "job", "ls", name, "--json", "-n", "3"))
    assert (len(listed["jobs"]), listed["more"]) == (3, True)
    row = command(address, "job", "ls", name, "--state", "dead").splitlines()[-1]
    assert row.split()[:5] == ["dead", "dead", "-", "even", "1"] and "no paper" in row


def test_wrong_requests(client: ringway.Client, address: str, name: str) -> None:
    assert http(address, "GET", f"/v1/job-list/{name}")[0] == 404
    queue = client.declare(name, track="1h")
    assert queue.jobs() == []
    queue.put()
    for query in ("state=asleep", "limit=0", "limit=101", "cursor=x", "colour=red"):
        assert http(address, "GET", f"/v1/job-list/{name}?{query}")[0] == 400, query
    with pytest.raises(ringway.InvalidOption):
        by_python(queue, state="asleep")
