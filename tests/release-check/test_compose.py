"""Runs deploy/compose.yml with Podman and the commands of the manual, and kills its containers.

It needs root, and namespaces of its own for the network and for mounts. Podman keeps its images,
volumes and networks in the test's folder, so that it leaves those of the host alone.
"""

import json
import os
import resource
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from server import PROGRAM, ROOT, until

STORAGE = """
[storage]
driver = "vfs"
graphroot = "{folder}/storage"
runroot = "/run/containers"
"""
ENGINE = """
[containers]
default_ulimits = []

[engine]
cgroup_manager = "cgroupfs"
runtime = "runc"
events_logger = "file"
lock_type = "file"

[network]
network_backend = "netavark"
network_config_dir = "{folder}/networks"
"""
CONTAINERS = [f"ringway_ringway-{number}_1" for number in (1, 2, 3)]


def shell(lines):
    command = ["bash", "-euo", "pipefail", "-c", lines]
    return subprocess.check_output(command, text=True, timeout=300)


def succeeds(line):
    return subprocess.run(line, shell=True, timeout=300).returncode == 0


@pytest.fixture
def engine(tmp_path, monkeypatch):
    """Podman with the image, and a folder with the files of deploy/ and the manual's secrets."""
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "needs namespaces of its own"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(PROGRAM).parent}:/usr/sbin", prepend=os.pathsep)
    shell("ip link set lo up; mount -t tmpfs none /run")
    for name, text in {"CONTAINERS_STORAGE_CONF": STORAGE, "CONTAINERS_CONF": ENGINE}.items():
        Path(name).write_text(text.format(folder=tmp_path))
        monkeypatch.setenv(name, str(tmp_path / name))
    shell(f"ENGINE=podman PROGRAM='{PROGRAM}' '{ROOT}/scripts/image.sh'")
    shutil.copy(ROOT / "deploy/seccomp.json", ".")
    manual = (ROOT / "docs/cluster.md").read_text()
    shell(manual[manual.index("mkdir -m 700 secrets") : manual.index("docker compose up")])
    monkeypatch.setenv("RINGWAY_ADDRESS", "ringways://localhost:7311,localhost:7312,localhost:7313")
    monkeypatch.setenv("RINGWAY_CA", "secrets/ca.pem")
    monkeypatch.setenv("RINGWAY_TOKEN_FILE", "secrets/token")
    yield
    for name in CONTAINERS:
        succeeds(f"podman logs {name}")
    shell("podman rm --all --force --time=0")


def leader():
    """Waits until all hosts are healthy, and returns the container of the leader."""
    # podman-compose 1.0 would give the health check to a shell, which the image lacks.
    lines = Path("compose.yml").read_text().partition("- CMD")[2].partition("interval:")[0]
    check = " ".join(word for word in lines.split() if word != "-")
    checks = " && ".join(f"podman exec {name} {check}" for name in CONTAINERS)
    until(lambda: succeeds(checks), 120, pause=1)

    def roles():
        members = json.loads(shell("ringway cluster ls --json"))["members"]
        return sorted((it["role"], it["address"]) for it in members if it["reachable"])

    until(lambda: [role for role, _ in roles()] == ["follower"] * 2 + ["leader"], 120, roles, 1)
    return f"ringway_{roles()[-1][1].partition(':')[0]}_1"


@pytest.mark.parametrize("driver", ["epoll", "io_uring"])
def test_the_cluster_keeps_its_messages(engine, driver):
    compose = (ROOT / "deploy/compose.yml").read_text()
    # A container cannot have more descriptors than this process.
    most = min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    compose = compose.replace("nofile: 65536", f"nofile: {most}\n    nproc: 4096")
    if driver == "io_uring":
        compose = compose.replace("security_opt: [", 'security_opt: ["seccomp=./seccomp.json", ')
    Path("compose.yml").write_text(compose)

    shell("podman-compose -p ringway up -d")
    first = leader()
    assert f"driver {driver}" in shell(f"podman logs {first} 2>&1")
    shell("ringway queue declare jobs --dedup 10m; seq 1 1000 | ringway queue put jobs")
    shell(f"podman kill {first}; seq 1001 2000 | ringway queue put jobs; podman start {first}")
    leader()
    shell(f"podman exec {first} /ringway data backup /data /backup --tar >backup.tar")
    shell("mkdir backup; tar -xf backup.tar -C backup; ringway data check backup")

    shell("podman-compose -p ringway down")
    assert not shell("podman ps --all --quiet")
    shell("podman-compose -p ringway up -d")
    leader()
    assert shell("ringway queue take jobs --count 3000 --ack") == shell("seq 2000")
