"""A cluster of three processes, with Python's gRPC client and with this one."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest
from server import serving
from test_grpc_page import run_with_services

import ringway
from ringway.settings import hosts_of

FORM = """
import sys, time
import grpc
from ringway.v1 import cluster_pb2 as words, cluster_pb2_grpc

hosts = sys.argv[1:]
stubs = [cluster_pb2_grpc.ClusterServiceStub(grpc.insecure_channel(host)) for host in hosts]

def wait_for(roles):
    while True:
        time.sleep(0.3)
        members = stubs[0].GetClusterStatus(words.GetClusterStatusRequest()).members
        if sorted(member.role for member in members) == roles:
            return members

first = stubs[0].InitCluster(words.InitClusterRequest()).host
for stub in stubs[1:]:
    stub.JoinCluster(words.JoinClusterRequest(member=first))
last = wait_for(3 * ["follower"] + ["leader"])[-1]
stubs[1].LeaveCluster(words.LeaveClusterRequest(member=last.address))
print([member.role for member in wait_for(2 * ["follower"] + ["leader"])].index("leader"))
"""


def test_commas_separate_hosts_but_not_parts_of_a_token() -> None:
    assert hosts_of("ringway://a,b@one:1,two") == ["ringway://a,b@one:1", "two"]
    with pytest.raises(ringway.InvalidArgument):
        hosts_of("one,")


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGSTOP])
def test_a_client_continues_with_the_next_leader(tmp_path: Path, end: int) -> None:
    with ExitStack() as stack:
        hosts: list[str] = []
        ids: list[int] = []
        for folder in (tmp_path / name for name in "abcd"):
            folder.mkdir()
            flags = ["--listen", "127.0.0.1:0", "--cluster-listen", "127.0.0.1:0"]
            flags += "--data", str(folder / "data"), "--cluster-log-bytes", "1048576"
            hosts.append(stack.enter_context(serving(folder, *flags, started=ids.append)))
        leader = int(run_with_services(FORM, tmp_path, *hosts))
        # The first address is that of the host which has left.
        client = stack.enter_context(ringway.connect(",".join([hosts[3], *hosts[:3]])))
        jobs = client.declare("jobs", dedup=600, lease=600, level="replicated")
        jobs.put("before")
        [first] = jobs.take()
        os.kill(ids[leader], end)
        jobs.put("after")
        first.ack()
        assert [message.payload for message in jobs.take()] == [b"after"]
        assert jobs.stat()["messages"] == 1
