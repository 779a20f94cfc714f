"""Runs the hosts of a manifest in deploy/ as processes, each in a network namespace.

Arguments: the program, and the manifest. The caller has created namespaces for network and mounts.
"""

import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import yaml

PROGRAM, MANIFEST = sys.argv[1], Path(sys.argv[2])
WORK = Path("/run/test")
SECRETS = WORK / "secrets"
PATIENCE = 90
processes = []


@dataclass
class Host:
    """A container. `mounts` has the real path for each path in it."""

    name: str
    arguments: list
    mounts: dict
    environment: dict = field(default_factory=dict)
    health: list = field(default_factory=list)

    def command(self, arguments):
        for inside, outside in self.mounts.items():
            arguments = [it.replace(f"={inside}", f"={outside}") for it in arguments]
        return ["nsenter", f"--net=/run/netns/{self.ip}", PROGRAM, *arguments]

    def start(self):
        """Each start gets another IP address."""
        number = 10 + len(processes)
        ip = self.ip = f"192.0.2.{number}"
        shell(f"""ip netns add {ip}
            ip link add cable{number} up master switch type veth peer name eth netns {ip}
            ip -n {ip} link set lo up; ip -n {ip} link set eth up
            ip -n {ip} address add {ip}/24 dev eth""")
        flags = "--cluster-log-bytes=131072", "--greeting-timeout=30s"
        command = self.command([*self.arguments, *flags])
        environment = {**os.environ, "RINGWAY_SPIN": "0s", **self.environment}
        self.process = subprocess.Popen(command, env=environment)
        processes.append(self.process)
        until(f"{self.name} is alive", lambda: self.accepts(7310))

    def accepts(self, port):
        assert self.process.poll() is None, f"{self.name} has ended"
        with socket.socket() as probe:
            return probe.connect_ex((self.ip, port)) == 0

    def get(self, path):
        """The status and the body. Like the kubelet, this checks no certificate."""
        context = ssl._create_unverified_context()
        connection = HTTPSConnection(self.ip, 7311, timeout=10, context=context)
        try:
            connection.request("GET", path, headers={"authorization": "Bearer the-token"})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, HTTPException):
            return 0, b""
        finally:
            connection.close()

    def status(self):
        code, body = self.get("/v1/cluster")
        return json.loads(body) if code == 200 else {}


def of_compose(document):
    for name, service in document["services"].items():
        assert "depends_on" not in service
        volumes = (volume.split(":") for volume in service["volumes"])
        mounts = {target: WORK / source for source, target in volumes}
        for secret in service["secrets"]:
            mounts[f"/run/secrets/{secret}"] = WORK / document["secrets"][secret]["file"]
        health = service["healthcheck"]["test"][2:]
        yield Host(name, service["command"], mounts, service["environment"], health)


def of_kubernetes(*documents):
    (hosts,) = (it for it in documents if it["kind"] == "StatefulSet")
    spec, pod = hosts["spec"], hosts["spec"]["template"]["spec"]
    (service,) = (it for it in documents if it["metadata"]["name"] == spec["serviceName"])
    (container,) = pod["containers"]
    ports = {it["name"]: it["containerPort"] for it in container["ports"]}
    # What this test does in place of Kubernetes.
    assert spec["podManagementPolicy"] == "Parallel" and service["spec"]["publishNotReadyAddresses"]
    assert ports[container["livenessProbe"]["tcpSocket"]["port"]] == 7310
    ready = container["readinessProbe"]["httpGet"]
    assert (ready["scheme"], ports[ready["port"]], ready["path"]) == ("HTTPS", 7311, "/readyz")
    (variable,) = container["env"]
    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
    for number in range(spec["replicas"]):
        name = f"{hosts['metadata']['name']}-{number}"
        sources = {"data": WORK / name, "backup": WORK / f"{name}-backup", "secrets": SECRETS}
        mounts = {it["mountPath"]: sources[it["name"]] for it in container["volumeMounts"]}
        arguments = [it.replace(f"$({variable['name']})", name) for it in container["args"]]
        yield Host(f"{name}.{spec['serviceName']}", arguments, mounts)


def shell(lines):
    subprocess.run(["sh", "-ec", f"PATH=$PATH:/usr/sbin:/sbin; {lines}"], check=True)


def until(what, is_reached):
    deadline = time.monotonic() + PATIENCE
    while not (result := is_reached()):
        assert time.monotonic() < deadline, f"it never happens that {what}"
        time.sleep(0.2)
    return result


def publish(hosts, *more):
    lines = ["127.0.0.1 localhost\n", *(f"{host.ip} {host.name}\n" for host in hosts), *more]
    (WORK / "hosts").write_text("".join(lines))


def whole(hosts):
    """Waits until exactly these hosts vote, and returns the id of their cluster."""

    def cluster():
        status = hosts[1].status()
        members = status.get("members", [])
        vote = [it for it in members if it["role"] in ("leader", "follower") and it["reachable"]]
        is_whole = len(members) == len(vote) == len(hosts) and not any(it["lag"] for it in vote)
        are_ready = is_whole and all(host.get("/readyz")[0] == 200 for host in hosts)
        return are_ready and status["cluster_id"]

    return until("the cluster is whole", cluster)


def queue(names, *words):
    address = "ringways://the-token@" + ",".join(names)
    command = [PROGRAM, "queue", f"--address={address}", f"--ca={SECRETS}/ca.pem", *words]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def run(hosts):
    first, second, last = hosts
    # The hosts start backwards, and their names resolve later.
    last.start()
    second.start()
    publish([second, last])
    until("it misses one host", lambda: f"({first.name}:7310)" in last.status().get("problem", ""))
    assert last.get("/readyz")[0] == 503
    first.start()
    publish(hosts)
    cluster = whole(hosts)
    if first.health:
        subprocess.run(first.command(first.health), check=True)
    names = [host.name for host in hosts]
    queue(names, "declare", "jobs")
    queue(names, "put", "jobs", "kept")
    assert "--pin-shards=false" in first.arguments
    backup = [PROGRAM, "data", "backup", first.mounts["/data"], first.mounts["/backup"], "--tar"]
    subprocess.run(backup, check=True, stdout=subprocess.DEVNULL)

    # The founder loses its volume.
    first.process.kill()
    first.process.wait()
    shutil.rmtree(first.mounts["/data"])
    first.start()
    publish(hosts)
    assert whole(hosts) == cluster

    # A host hangs with its connections open, and continues elsewhere with its volume.
    last.process.send_signal(signal.SIGSTOP)
    os.waitpid(last.process.pid, os.WUNTRACED)
    last.mounts["/data"] = shutil.copytree(last.mounts["/data"], WORK / "moved")
    hanging = last.ip
    last.start()
    publish(hosts, f"{hanging} all\n", f"{second.ip} all\n")
    # A client with one name for all hosts gets past it.
    assert "jobs" in queue(["all"], "ls")
    assert whole(hosts) == cluster
    assert queue(names, "take", "jobs", "--ack") == "kept\n"


def main():
    os.environ["RESOLV_MULTI"] = "on"
    documents = list(yaml.safe_load_all(MANIFEST.read_text()))
    hosts = list((of_compose if MANIFEST.stem == "compose" else of_kubernetes)(*documents))
    shell(f"""mount -t tmpfs none /run; mkdir {WORK}; cd {WORK}
        echo 'hosts: files' >nsswitch.conf; touch hosts
        mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf
        ip link set lo up; ip link add switch up type bridge
        ip address add 192.0.2.1/24 dev switch""")
    names = [f"--name={host.name}" for host in hosts]
    subprocess.run([PROGRAM, "cert", "dev", SECRETS, "--name=all", *names], check=True)
    (SECRETS / "token").write_text("the-token\n")
    (SECRETS / "cluster.secret").write_text("the secret of this test\n")
    try:
        run(hosts)
    finally:
        for process in processes:
            process.kill()


main()
