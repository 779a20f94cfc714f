"""The last release stores each kind of state, and the coming one continues with its directories."""

import signal
import subprocess
from contextlib import ExitStack

import pytest
from releases import NEW, OLD
from server import Server, address_of, start_cluster, until

import ringway

FLAGS = "--memory=128MiB", "--spin=0s", "--drain=1s"
BACKLOG = 15_000
"""Messages of 10 KB: more than the memory holds."""
ORDER = """
[charge]
queue = "steps"

[approve]
signal = true
after = ["charge"]

[ship]
queue = "steps"
after = ["charge", "approve"]
input = "charge"
"""


def payload(number):
    return b"%010d" % number * 1000


def one(queue):
    [message] = queue.take(1, wait=60)
    return message


def fill(client):
    backlog = client.declare("backlog")
    for first in range(0, BACKLOG, 50):
        backlog.put_many(map(payload, range(first, first + 50)))
    client.declare("films").put(payload(7) * 300)

    mails = client.declare("mails", dedup=3600)
    mails.group("audit")
    mails.bind("mail.*")
    mails.put("read", dedup_id="once")
    one(mails).ack()
    mails.put("unread", key="ann", headers={"language": "de"})

    jobs = client.declare("jobs", track="1d", lease=3600)
    jobs.put("1", id="done")
    one(jobs).reply("result")
    jobs.put("2", id="dead")
    one(jobs).reject()
    jobs.put("3", id="scheduled", delay=3600)
    jobs.put("4", id="waiting", tenant="shop", priority=3)
    jobs.set_schedule("leap", b"5", cron="0 3 29 2 *", zone="Europe/Berlin")

    steps, order = client.declare("steps"), client.flow("order")
    order.define(ORDER)
    for name in ("ended", "open"):
        order.start(name, id=name)
        one(steps).reply(f"paid {name}")
    finish(client, "ended")


def finish(client, name):
    instance = client.flow("order").run(name)
    instance.signal("approve", "yes")
    message = one(client.open("steps"))
    message.reply(message.payload + b" and sent")
    assert instance.wait(timeout=60).state == "done"


def check(client):
    backlog, taken = client.open("backlog"), 0
    while messages := backlog.take(50):
        for message in messages:
            assert message.payload == payload(taken)
            taken += 1
    assert taken == BACKLOG
    assert one(client.open("films")).read() == payload(7) * 300

    mails = client.open("mails")
    assert mails.put("read", dedup_id="once").duplicate
    [unread] = mails.take(10)
    assert (unread.payload, unread.key, unread.headers["language"]) == (b"unread", b"ann", b"de")
    assert [it.payload for it in mails.group("audit").take(10)] == [b"read", b"unread"]
    assert client.publish("mail.new", "news").stored == 1

    jobs, states = client.open("jobs"), ["done", "dead", "scheduled", "waiting"]
    assert [jobs.job(name).state() for name in states] == states
    assert jobs.job("done").result() == b"result"
    waiting = one(jobs)
    assert (waiting.id, waiting.tenant, waiting.priority) == ("waiting", "shop", 3)
    assert jobs.redrive().moved == 1
    assert one(jobs).id == "dead"
    jobs.run_schedule("leap")
    assert one(jobs).payload == b"5"

    finish(client, "open")
    for name in ("ended", "open"):
        assert client.flow("order").run(name).wait().result == f"paid {name} and sent".encode()


def upgrade(hosts, end):
    """Fills the hosts, stops all of them, and starts the new program twice."""
    with ringway.connect(address_of(hosts), timeout=120) as client:
        fill(client)
    for _ in range(2):
        for host in hosts:
            host.stop(end)
        for host in hosts:
            host.program = NEW.program
            host.start()
        with ringway.connect(address_of(hosts), timeout=120) as client:
            assert client.open("backlog").stat()["ready"] == BACKLOG
    with ringway.connect(address_of(hosts), timeout=120) as client:
        check(client)


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_one_host(tmp_path, end):
    with Server(tmp_path, f"--data={tmp_path}/data", *FLAGS, program=OLD.program) as server:
        upgrade([server], end)
    subprocess.run([NEW.program, "data", "check", tmp_path / "data"], check=True)


@pytest.mark.parametrize("groups", [0, 3], ids=["plain", "split"])
def test_a_cluster(tmp_path, groups):
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path, *FLAGS, program=OLD.program)
        if groups:
            hosts[0].ask("cluster", "split", str(groups))
        upgrade(hosts, signal.SIGKILL)


def test_a_cluster_shows_which_host_is_upgraded(tmp_path):
    old, new = (subprocess.getoutput(f"'{it.program}' --version").split()[1] for it in (OLD, NEW))
    assert old != new, "raise the version in Cargo.toml"
    with ExitStack() as stack:
        *_, last = hosts = start_cluster(stack, tmp_path, program=OLD.program)
        last.program = NEW.program
        last.restart(signal.SIGTERM)

        def versions():
            return {it["clients"]: it["version"] for it in last.ask("cluster", "ls")["members"]}

        wanted = {host.address: new if host is last else old for host in hosts}
        until(lambda: versions() == wanted, explain=versions, pause=0.2)
