"""A cluster of three processes, with Python's gRPC client and with this one."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path

import pytest
from server import PROGRAM, Server, address_of, freeze, start_cluster, start_hosts, until
from test_grpc_page import run_with_services

import ringway
from ringway.core import link
from ringway.core.replies import read_greeting
from ringway.network.settings import hosts_of

CONNECT = """
import sys, time
import grpc
from ringway.v1 import cluster_pb2 as words, cluster_pb2_grpc

hosts = sys.argv[1:]
stubs = [cluster_pb2_grpc.ClusterServiceStub(grpc.insecure_channel(host)) for host in hosts]

def wait_for(is_reached):
    while True:
        time.sleep(0.3)
        members = stubs[0].GetClusterStatus(words.GetClusterStatusRequest()).members
        if is_reached(members):
            return members

def have(followers):
    roles = followers * ["follower"] + ["leader"]
    return lambda members: sorted(member.role for member in members) == roles
"""
FORM = """
first = stubs[0].InitCluster(words.InitClusterRequest()).host
for stub in stubs[1:]:
    stub.JoinCluster(words.JoinClusterRequest(member=first))
members = wait_for(have(len(hosts) - 1))
"""
JOIN = """
first = wait_for(have(0))[0].address
for stub in stubs[1:]:
    stub.JoinCluster(words.JoinClusterRequest(member=first))
wait_for(have(2))
"""
LEAVE = """
stubs[1].LeaveCluster(words.LeaveClusterRequest(member=members[-1].address))
print([member.role for member in wait_for(have(2))].index("leader"))
"""
BALANCE = """
stubs[1].BalanceCluster(words.BalanceClusterRequest())
members = wait_for(lambda members: all(member.partitions for member in members))
print(sorted(partition for member in members for partition in member.partitions))
stubs[0].MoveLeader(words.MoveLeaderRequest(member=members[1].address))
members = wait_for(lambda members: len(members[1].partitions) == 256)
print([len(member.partitions) for member in members])
"""
RECOVER = """
wait_for(lambda members: not all(member.reachable for member in members))
try:
    stubs[0].RecoverCluster(words.RecoverClusterRequest())
except grpc.RpcError as error:
    print(error.details())
stubs[0].RecoverCluster(words.RecoverClusterRequest(accept_data_loss=True))
wait_for(have(0))
"""


def addresses(hosts: list[Server]) -> list[str]:
    return [host.address for host in hosts]


def knows_all_hosts(client: ringway.Client) -> bool:
    return len(client.carrier.engine._abilities.hosts) == 3


def test_a_client_learns_the_hosts_that_join_later(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_hosts(stack, tmp_path, "abc")
        run_with_services(CONNECT + FORM, tmp_path, hosts[0].address)
        client = stack.enter_context(ringway.connect(hosts[0].address, idle=3600))
        jobs = client.declare("jobs", dedup=600)
        (later := tmp_path / "later").mkdir()
        run_with_services(CONNECT + JOIN, later, *addresses(hosts))
        until(lambda: knows_all_hosts(client), seconds=90)
        hosts[0].stop()
        assert jobs.put("after").acknowledged == "replicated"


def test_grpc_distributes_partitions_and_gathers_them(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_hosts(stack, tmp_path, "abc")
        printed = run_with_services(CONNECT + FORM + BALANCE, tmp_path, *addresses(hosts))
        assert printed.splitlines() == [str(list(range(256))), "[0, 256, 0]"]


def test_grpc_recovers_a_minority_only_on_purpose(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path, names="ab")
        with ringway.connect(hosts[0].address) as client:
            client.declare("jobs").put("kept")
        hosts[0].stop()
        assert "--accept-data-loss" in run_with_services(
            CONNECT + RECOVER, tmp_path, hosts[1].address
        )
        with ringway.connect(hosts[1].address) as client:
            assert [message.payload for message in client.open("jobs").take()] == [b"kept"]


def test_commas_separate_hosts_but_not_parts_of_a_token() -> None:
    assert hosts_of("ringway://a,b@one:1,two") == ["ringway://a,b@one:1", "two"]
    with pytest.raises(ringway.InvalidArgument):
        hosts_of("one,")


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGSTOP])
def test_a_client_continues_with_the_next_leader(tmp_path: Path, end: int) -> None:
    with ExitStack() as stack:
        hosts = start_hosts(stack, tmp_path, "abcd")
        leader = int(run_with_services(CONNECT + FORM + LEAVE, tmp_path, *addresses(hosts)))
        # The first address is that of the host which has left.
        client = stack.enter_context(ringway.connect(address_of([hosts[3], *hosts[:3]])))
        jobs = client.declare("jobs", dedup=600, lease=600, level="replicated")
        jobs.put("before")
        [first] = jobs.take()
        if end == signal.SIGSTOP:
            freeze(hosts[leader].pid)
        else:
            os.kill(hosts[leader].pid, end)
        jobs.put("after")
        first.ack()
        assert [message.payload for message in jobs.take()] == [b"after"]
        assert jobs.stat()["messages"] == 1


@pytest.mark.parametrize(("given", "frozen"), [(0, 0), (1, 0), (1, 1)])
def test_one_address_is_enough_to_leave_a_frozen_host(
    tmp_path: Path, given: int, frozen: int
) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        # No heartbeat ends the connection within this test.
        client = stack.enter_context(ringway.connect(hosts[given].address, heartbeat=3600))
        jobs = client.declare("jobs", dedup=600)
        jobs.put("before")
        until(lambda: knows_all_hosts(client))
        freeze(hosts[frozen].pid)
        jobs.put("after")
        assert [message.payload for message in jobs.take(10)] == [b"before", b"after"]


def test_a_client_leaves_a_frozen_leader_that_has_named_only_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as stack:
        leader, follower, _ = start_cluster(stack, tmp_path)
        # Real greetings have this list only in the first moments of a cluster.
        named = (leader.address,)
        monkeypatch.setattr(
            link, "read_greeting", lambda it: replace(read_greeting(it), hosts=named)
        )
        # No heartbeat ends the connection within this test.
        client = stack.enter_context(ringway.connect(follower.address, heartbeat=3600, idle=3600))
        jobs = client.declare("jobs", dedup=600)
        jobs.put("before")
        router = client.carrier.engine._router
        until(lambda: any(it.peer == leader.address for it in router.endpoints()))
        freeze(leader.pid)
        jobs.put("after")
        assert [message.payload for message in jobs.take(10)] == [b"before", b"after"]


def test_calls_and_consumers_outlast_a_group_without_a_majority(tmp_path: Path) -> None:
    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path, names="abcde")
        members = hosts[0].ask("cluster", "split", "4", "--replicas=3")["members"]
        client = stack.enter_context(ringway.connect(address_of(hosts)))
        queues = [client.declare(f"jobs{number}") for number in range(20)]

        def call(queue: ringway.Queue) -> None:
            answer = queue.call("job", timeout=30)
            [job] = queue.take(wait=30)
            job.reply("result")
            assert answer.result() == b"result"

        def hosts_with(name: str) -> set[int]:
            # As `planning::divide` of the cluster chooses it.
            group = 1 + (client.carrier.engine.partition_of(name) or 0) * 109 % 256 // 64
            storing = [it["clients"] for it in members if group in it["stored_groups"]]
            return {at for at, host in enumerate(hosts) if host.address in storing}

        call(client.declare("first"))
        mailbox = client.carrier.engine.mailbox.name
        lost = set(sorted(hosts_with(mailbox))[:2])
        names = (f"waiting{number}" for number in range(999))
        names = (name for name in names if hosts_with(name) == hosts_with(mailbox))
        taken, pushed, results = map(client.declare, islice(names, 3))
        results.bind("absent")
        threads = ThreadPoolExecutor()
        stack.callback(threads.shutdown, wait=False)
        loops = [threads.submit(next, it) for it in (taken.consume(), pushed.subscribe())]
        for host in lost:
            hosts[host].stop()

        def is_absent() -> bool:
            with suppress(ringway.ConnectFailed, ringway.ConnectionLost, ringway.DeadlineExceeded):
                try:
                    client.open(mailbox)
                except ringway.Draining:
                    return True
            return False

        until(is_absent)
        redrive = threads.submit(results.redrive)
        served = next(queue for queue in queues if not lost <= hosts_with(queue.name))
        call(served)
        assert client.publish("other", "news", allow_unheard=True).matched == 0
        with pytest.raises(ringway.Draining, match="no majority"):
            client.publish("absent", "news")
        served.put("job", headers={"ringway-reply-to": results.name})
        with ringway.connect(address_of(hosts), timeout=2) as hasty:
            for job in islice(hasty.open(served.name).consume(), 2):
                assert job.deliveries == 1
                with pytest.raises(ringway.Draining):
                    job.reply("result")
        [job] = served.take(wait=30)
        transfer = threads.submit(job.transfer, results, "result")
        with pytest.raises(ringway.Draining, match="no majority"):
            list(taken.consume(idle=1))
        left = next(it.address for host, it in enumerate(hosts) if host not in lost)
        recover = [PROGRAM, "cluster", "recover", "--accept-data-loss", "--address", left]
        subprocess.run(recover, check=True, capture_output=True)
        with ringway.connect(left) as other:
            for queue in (taken, pushed):
                other.open(queue.name).put("later")
        assert [loop.result(60).payload for loop in loops] == [b"later"] * 2
        assert redrive.result(60).moved == 0
        with suppress(ringway.ConnectionLost):  # the recovery may end an attempt
            transfer.result(60)
