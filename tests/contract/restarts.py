"""Clients of all languages behind one address, while hosts restart, freeze or are cut off.

`make chaos ARGS=--restarts` runs this in namespaces of its own. README.md says what it judges.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from balancer import Balancer
from server import PROGRAM, until

import ringway

PEERS = {
    "rust": [os.environ["RUST_PEER"]],
    "go": [os.environ["GO_PEER"]],
    "python": [sys.executable, str(Path(__file__).resolve().with_name("peer.py"))],
}
POOLS, JOBS_OF_POOL = 2, 2
PATIENCE_SECONDS = 90
NOTICE_SECONDS = 4
"""How long the balancer needs to drop a host that has failed."""
OUTAGE_SECONDS = 8
"""Longer than the leases of a pool outlast a failover."""
PAUSE_MS_MAX = 2000
CERTIFICATES = "/run/certificates"


def shell(lines: str) -> None:
    subprocess.run(["sh", "-ec", f"PATH=$PATH:/usr/sbin:/sbin; {lines}"], check=True)


def ip(host: int) -> str:
    return f"192.0.2.{10 + host}"


def lines(name: str) -> list[str]:
    return Path(name).read_text().splitlines() if Path(name).exists() else []


def build_network() -> None:
    shell("""mount -t tmpfs none /run; ip link set lo up; ip link add switch up type bridge
        ip address add 192.0.2.1/24 dev switch""")
    for host in range(3):
        shell(f"""ip netns add host{host}
            ip link add cable{host} up master switch type veth peer name eth netns host{host}
            ip -n host{host} link set lo up; ip -n host{host} link set eth up
            ip -n host{host} address add {ip(host)}/24 dev eth""")


def make_certificates() -> None:
    """All clients find the authority through the environment."""
    names = [f"--name={ip(host)}" for host in range(3)]
    subprocess.run([PROGRAM, "cert", "dev", CERTIFICATES, *names], check=True, capture_output=True)
    os.environ["RINGWAY_CA"] = os.environ["SSL_CERT_FILE"] = f"{CERTIFICATES}/ca.pem"


class Site:
    """A server or a cluster, and an application. Only the balancer leads to the hosts."""

    def __init__(self, kind: str, stack: ExitStack) -> None:
        self.stack, self.count = stack, 1 if kind == "server" else 3
        self.authority = os.environ.get("RINGWAY_CA")
        self.hosts = [self.serve(host) for host in range(self.count)]
        self.balancer = Balancer("127.0.0.1", self.addresses())
        self.address = f"ringway{'s' if self.authority else ''}://{self.balancer.address}"
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.failures: list[str] = []
        self.await_whole()
        if kind == "split":
            assert self.run("cluster", "split", "6").returncode == 0

    def addresses(self, without: int | None = None) -> list[str]:
        return [f"{ip(host)}:7311" for host in range(self.count) if host != without]

    def spawn(self, command: list[str], log: str, **variables: str) -> subprocess.Popen[bytes]:
        with open(f"{log}.log", "ab") as file:
            process = subprocess.Popen(command, stderr=file, env=os.environ | variables)
        self.stack.callback(lambda: (process.kill(), process.wait()))
        return process

    def serve(self, host: int) -> subprocess.Popen[bytes]:
        command = ["nsenter", f"--net=/run/netns/host{host}", PROGRAM, "serve", "--insecure"]
        command += [f"--listen={ip(host)}", "--advertise=198.51.100.1", f"--data=data{host}"]
        command += ["--shards=2", "--spin=0s", "--pin-shards=false"]
        if self.authority:
            command += [f"--cert={CERTIFICATES}/server.pem", f"--key={CERTIFICATES}/server-key.pem"]
        if self.count > 1:
            members = ",".join(map(ip, range(self.count)))
            command += [f"--cluster-listen={ip(host)}", f"--cluster-hosts={members}"]
        return self.spawn(command, f"host{host}")

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [PROGRAM, *words, f"--address={self.address}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def await_whole(self) -> None:
        checks = [["cluster", "may-stop", ip(host)] for host in range(self.count)]
        for words in checks if self.count > 1 else [["queue", "ls"]]:
            until(lambda it=words: self.run(*it).returncode == 0, PATIENCE_SECONDS, pause=0.1)

    def launch(self, name: str, peer: str, step: dict[str, object]) -> None:
        text, address = json.dumps(step), self.address
        command = [*PEERS[peer], text]
        self.programs[name] = self.spawn(command, name, RINGWAY_ADDRESS=address, STEP=text)

    def start_application(self, dedup: str | None) -> None:
        with ringway.connect(self.address) as client:
            client.declare("flood", dedup=dedup)
            for peer in PEERS:
                jobs = client.declare(peer)
                for job in range(POOLS * JOBS_OF_POOL):
                    call = {"task": "run", "args": [f"{peer}-{job}", "wait"]}
                    jobs.put(json.dumps(call), headers={"ringway-task": "run"})
                self.launch(peer, peer, {"queue": "flood", "flood": peer})
        # One pool stays idle, and would get each job whose lease has ended.
        for pool in range(POOLS + 1):
            for peer in PEERS:
                step = {"queue": peer, "concurrency": JOBS_OF_POOL, "drain_ms": 0, "moves": False}
                self.launch(f"{peer}-pool{pool}", peer, step)
        until(lambda: len(lines("runs")) == len(PEERS) * POOLS * JOBS_OF_POOL, PATIENCE_SECONDS)

    def put_by_commands(self) -> None:
        while not Path("open").exists():
            ended = self.run("queue", "put", "flood", "command")
            if ended.returncode:
                self.failures.append(f"a command has failed: {ended.stderr.strip()}")
            else:
                with open("puts", "a") as file:
                    file.write("command 0\n")
            time.sleep(0.01)

    def await_puts(self) -> None:
        known = len(lines("puts"))

        def has_continued(peer: str) -> bool:
            puts = sum(it.startswith(peer) for it in lines("puts")[known:])
            return puts > 20 or self.programs[peer].poll() is not None

        until(lambda: all(map(has_continued, PEERS)), PATIENCE_SECONDS, pause=0.2)

    def restart_or_hand_over(self, chance: random.Random) -> None:
        host = chance.randrange(self.count)
        if self.count > 1 and chance.random() < 1 / 3:
            if (ended := self.run("cluster", "lead", ip(host))).returncode:
                self.failures.append(f"a handover has failed: {ended.stderr.strip()}")
            return
        self.hosts[host].terminate()
        assert self.hosts[host].wait(PATIENCE_SECONDS) == 0
        self.hosts[host] = self.serve(host)

    def freeze_or_cut(self, chance: random.Random) -> None:
        leader = json.loads(self.run("cluster", "ls", "--json").stdout)["leader"]
        host = chance.choice([it for it in range(self.count) if ip(it) in leader] * 3 + [0, 1, 2])
        fault = chance.choice(["freeze", "unplug", "isolate"])

        def change(is_broken: bool) -> None:
            if fault == "freeze":
                self.hosts[host].send_signal(signal.SIGSTOP if is_broken else signal.SIGCONT)
            elif fault == "unplug":
                shell(f"ip link set cable{host} {'nomaster' if is_broken else 'master switch'}")
            else:
                for other in set(range(self.count)) - {host}:
                    verb = "add" if is_broken else "del"
                    shell(f"ip -n host{host} route {verb} blackhole {ip(other)}")

        known = len(lines("puts"))
        change(is_broken=True)
        time.sleep(NOTICE_SECONDS)
        self.balancer.hosts = self.addresses(without=host)
        time.sleep(OUTAGE_SECONDS - NOTICE_SECONDS)
        change(is_broken=False)
        self.await_whole()
        self.balancer.hosts = self.addresses()
        puts = [line.split() for line in lines("puts")[known:]]
        pauses = {
            peer: max((int(ms) for it, ms in puts if it == peer), default=0) for peer in PEERS
        }
        event = f"{fault} of {'the leader' if ip(host) in leader else 'a follower'}"
        print(f"  {event}: the longest puts took {pauses} ms", flush=True)
        if max(pauses.values()) > PAUSE_MS_MAX:
            self.failures.append(f"after a {event}, puts took {pauses} ms")

    def judge(self) -> list[str]:
        Path("open").touch()
        for name, program in self.programs.items():
            if program.wait(PATIENCE_SECONDS) if name in PEERS else program.poll() is not None:
                self.failures.append(f"{name} has failed: {lines(f'{name}.log')[-3:]}")
        with ringway.connect(self.address) as client:
            stored, confirmed = client.open("flood").stat()["ready"], len(lines("puts"))
        if stored != confirmed:
            self.failures.append(f"{confirmed} confirmed puts have stored {stored} messages")
        twice = [job for job, runs in Counter(lines("runs")).items() if runs > 1]
        print(f"  {confirmed} puts", flush=True)
        return self.failures + [f"the job {job} has started again" for job in twice]


def play(kind: str, event: Callable[[Site, random.Random], None], count: int, seed: int) -> bool:
    is_planned, folder = event is Site.restart_or_hand_over, tempfile.mkdtemp()
    print(f"{kind}: {count} {'restarts and handovers' if is_planned else 'freezes and cuts'}")
    os.chdir(folder)
    with ExitStack() as stack:
        site, chance = Site(kind, stack), random.Random(seed)
        # After a failure, only deduplication lets a client repeat a put.
        site.start_application(dedup=None if is_planned else "5m")
        commands = threading.Thread(
            target=site.put_by_commands if is_planned else None, daemon=True
        )
        commands.start()
        for _ in range(count):
            site.await_puts()
            event(site, chance)
            site.await_whole()
        Path("open").touch()
        commands.join()
        failures = site.judge()
    if failures:
        print(*(f"  FAILED: {it}" for it in failures), f"  the logs are in {folder}", sep="\n")
    else:
        shutil.rmtree(folder)
    return not failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--restarts", type=int, nargs="?", const=100, default=100)
    parser.add_argument("--outages", type=int, default=30)
    parser.add_argument("--kinds", nargs="+", default=["server", "plain", "split"])
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--tls", action="store_true")
    options = parser.parse_args()
    print(f"seed {options.seed}")
    build_network()
    if options.tls:
        make_certificates()
    plays = [(kind, Site.restart_or_hand_over, options.restarts) for kind in options.kinds]
    plays += [(it, Site.freeze_or_cut, options.outages) for it in options.kinds if it != "server"]
    outcomes = [play(kind, event, count, options.seed) for kind, event, count in plays if count]
    sys.exit(not all(outcomes))


if __name__ == "__main__":
    main()
