"""Lists of hosts of which one belongs to another cluster, or to none."""

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
from server import free_port, start_hosts, until

import ringway
from ringway.core.clusters import certain, undisputed
from ringway.core.replies import Cluster
from ringway.errors import ConnectFailed
from ringway.network.dial import Target
from ringway.network.settings import host_and_port


def start_listed(stack: ExitStack, at: Path, running: int, listed: int) -> list[str]:
    """The addresses of hosts that form their cluster if all that are listed run."""
    port = free_port()
    members = [f"127.0.0.{1 + number}:{port}" for number in range(listed)]
    hosts = []
    for number, member in enumerate(members[:running]):
        flags = "--cluster-listen", member, "--cluster-hosts", ",".join(members)
        hosts += start_hosts(stack, at, str(number), "--listen", "127.0.0.1:0", *flags)
    return [host.address for host in hosts]


def outcome(address: str) -> str:
    """Opens the queue of the right cluster."""
    try:
        with ringway.connect(address) as client:
            client.open("jobs")
    except ringway.RingwayError as error:
        return str(error)
    return "found"


def test_most_hosts_count_and_a_tie_is_refused(tmp_path: Path) -> None:
    with ExitStack() as stack:
        one, two = start_listed(stack, tmp_path / "right", 2, 2)
        (other,) = start_listed(stack, tmp_path / "wrong", 1, 1)
        with ringway.connect(one) as client:
            client.declare("jobs")
        until(lambda: "different clusters" in outcome(f"{other},{one}"))
        until(lambda: outcome(f"{other},{one},{two}") == "found")


def test_a_name_leads_past_a_host_that_is_no_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as stack:
        hosts = start_listed(stack, tmp_path / "alone", 1, 2)
        hosts += start_listed(stack, tmp_path / "right", 1, 1)

        async def resolve(_loop: object, _host: str, _port: int) -> list[Target]:
            return [(socket.AF_INET, host_and_port(host)) for host in hosts]

        monkeypatch.setattr("ringway.network.endpoint.resolve", resolve)
        with ringway.connect("all-hosts") as client:
            assert client.declare("jobs").put("one").acknowledged == "replicated"


def test_a_minority_may_be_a_recovered_cluster_but_no_new_one() -> None:
    known, recovered, new = Cluster(1, 100), Cluster(2, 100), Cluster(3, 200)
    assert certain({"a": new, "b": known}, known, 3) == "b"
    assert certain({"a": new, "b": new}, known, 3) == "a"
    assert certain({"a": new}, known, 3) is None
    assert undisputed({"a": recovered}, known) == undisputed({"a": new}, None) == "a"
    with pytest.raises(ConnectFailed, match="different cluster than before"):
        undisputed({"a": new}, known)
