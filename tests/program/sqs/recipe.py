"""Runs docs/load-balancer.md with a network namespace for each machine, and disturbs it.

`WAIT_MAX` is the longest time in seconds that a job may take. `EARLIER` names a program with which
the hosts begin, so that their restart is an upgrade.
"""

import collections
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import uuid
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError
from harness import PROGRAM, bodies, client, until

ROOT = Path(__file__).resolve().parents[3]
BLOCKS = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/load-balancer.md").read_text(), re.DOTALL)
AUTHORITY, CERTIFICATE, USERS, SERVE, HAPROXY, NGINX, KEY, CELERY, *REST = BLOCKS
SEND, NATIVE, POOL, REVOKE = REST
MACHINES = {"queue": 10, "a": 11, "b": 12, "c": 13}
ENDPOINT = "https://queue.example.com:8443"
# A message that a stop has stranded returns after 20 s.
WAIT_MAX = float(os.environ.get("WAIT_MAX", "15"))
EARLIER = os.environ.get("EARLIER")


class Recipe:
    def shell(self, lines, machine=None, wait=True, program=PROGRAM):
        """Runs lines of the page. Without `wait`, the last one becomes the returned process."""
        *first, last = lines.strip().split("\n")
        script = "\n".join([*first, last if wait else f"exec {last}"])
        programs = self.folder / f"bin-{uuid.uuid4()}"
        programs.mkdir()
        (programs / "ringway").symlink_to(program)
        path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
        variables = {**os.environ, "PATH": path, "HOST": f"{machine}.example.com"}
        variables.update(RINGWAY_SHARDS="2", RINGWAY_SPIN="0s", C_FORCE_ROOT="yes")
        inside = ["ip", "netns", "exec", machine] if machine else []
        command, folder = ([*inside, "bash", "-ec", script], self.folder / (machine or "own"))
        if wait:
            return subprocess.check_output(command, cwd=folder, env=variables, text=True)
        with open(self.folder / f"{machine or 'own'}.log", "a") as log:
            process = subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log)
        self.addCleanup(process.kill)
        return process

    def build_network(self):
        hosts = "".join(f"192.0.2.{at} {name}.example.com\n" for name, at in MACHINES.items())
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        self.shell("""mount -t tmpfs none /run; mount --bind ../hosts /etc/hosts
            ip link add switch up type bridge; ip address add 192.0.2.1/24 dev switch""")
        for name, at in MACHINES.items():
            (self.folder / name).mkdir()
            self.shell(f"""ip netns add {name}
                ip link add to-{name} up master switch type veth peer name eth netns {name}
                ip -n {name} address add 192.0.2.{at}/24 dev eth
                ip -n {name} link set eth up; ip -n {name} link set lo up""")

    def copy(self, *names):
        for machine in MACHINES:
            for name in names:
                shutil.copy(self.own / name, self.folder / machine / "new")
                (self.folder / machine / "new").replace(self.folder / machine / name)

    def start(self, host, program=PROGRAM):
        settings = (self.own / "ringway.toml").read_text()
        known = settings if program == PROGRAM else settings.split("\n\n")[0]
        (self.folder / host / "ringway.toml").write_text(known)
        self.hosts[host] = self.shell(SERVE, host, wait=False, program=program)

    def leader(self):
        """Returns the leader if all hosts have caught up."""
        status = json.loads(self.shell(f"{KEY}{NATIVE}ringway cluster ls --json || true"))
        is_well = [it["reachable"] and int(it["lag"]) < 20 for it in status.get("members", [])]
        return is_well == [True] * 3 and status["leader"][:1]

    def sqs(self, user):
        key = [line.split("=")[1] for line in (self.own / f"{user}.env").read_text().split()]
        return client(key, ENDPOINT, self.ATTEMPTS, verify=str(self.own / "ca.pem"))

    def repeat(self, step):
        """Repeats a step of an application, and notes its errors."""

        def run():
            while not self.ends.wait(0.1):
                try:
                    step()
                except (BotoCoreError, ClientError) as error:
                    self.errors.append((step.__name__, str(error)))

        threading.Thread(target=run, daemon=True).start()

    def produce(self, kind, send):
        def step():
            job = f"{kind}-{next(numbers)}"
            began = time.monotonic()
            send(job)
            self.sent[job] = began

        numbers, step.__name__ = iter(range(2, 10**9)), kind
        self.repeat(step)

    def run_applications(self):
        os.environ.update(line.split("=") for line in (self.own / "shop.env").read_text().split())
        os.environ.update(AWS_CA_BUNDLE=str(self.own / "ca.pem"), AWS_DEFAULT_REGION="us-east-1")
        os.environ["PYTHONPATH"] = str(ROOT / "clients/python/src")
        sys.path += [str(self.own), os.environ["PYTHONPATH"]]
        from shop import send_mail

        sqs, partner = self.sqs("shop"), self.sqs("partner")
        options = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
        options["VisibilityTimeout"] = "20"
        pay = sqs.create_queue(QueueName="shop-pay.fifo", Attributes=options)["QueueUrl"]
        self.assertEqual(pay, f"{ENDPOINT}/000000000000/shop-pay.fifo")

        def charge():
            attempt = {"ReceiveRequestAttemptId": str(uuid.uuid4()), "MaxNumberOfMessages": 10}
            got = sqs.receive_message(QueueUrl=pay, WaitTimeSeconds=5, **attempt).get(
                "Messages", []
            )
            with open(self.own / "payments.txt", "a") as payments:
                payments.writelines(f"{body}\n" for body in bodies(got))
            for message in got:
                sqs.delete_message(QueueUrl=pay, ReceiptHandle=message["ReceiptHandle"])

        def read_ledger():
            for name in "mails.txt", "orders.txt", "payments.txt":
                for job in self.lines(name):
                    self.done.setdefault(job, time.monotonic())

        def sender(of, queue, **more):
            return lambda job: of.send_message(QueueUrl=queue, MessageBody=job, **more)

        self.workers = [self.shell(it, wait=False) for it in (KEY + CELERY, KEY + NATIVE + POOL)]
        self.shell(KEY + SEND)
        until(lambda: self.lines("mails.txt") == ["order-1"])
        until(lambda: "shop-orders" in str(sqs.list_queues()))
        self.repeat(charge)
        self.repeat(read_ledger)
        self.produce("mail", send_mail.delay)
        self.produce("pay", sender(sqs, pay, MessageGroupId="one"))
        self.produce("order", sender(sqs, "shop-orders"))
        self.produce("partner", sender(partner, "shop-orders"))

    def lines(self, name):
        return (self.own / name).read_text().split("\n")[:-1] if (self.own / name).exists() else []

    def settle(self):
        """Lets further jobs run, and then waits for all that were confirmed."""
        enough = len(self.sent) + 30
        until(lambda: len(self.sent) > enough)
        confirmed = set(self.sent)
        until(lambda: confirmed <= set(self.done))

    def test_the_page(self):
        folder = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.addCleanup(folder.cleanup)
        self.folder, self.own = Path(folder.name), Path(folder.name, "own")
        self.hosts, self.sent, self.done, self.errors = {}, {}, {}, []
        self.ends = threading.Event()
        self.addCleanup(self.ends.set)
        shutil.copytree(ROOT / "deploy/balancer", self.own)
        try:
            self.set_up()
            self.change()
            self.crash()
        except BaseException:
            print(self.errors[:20], file=sys.stderr)
            for log in self.folder.glob("*.log"):
                print(log.name, log.read_text()[-3000:], file=sys.stderr)
            raise

    def set_up(self):
        self.build_network()
        self.shell(AUTHORITY + CERTIFICATE + (USERS.replace("shop-*", "*") if EARLIER else USERS))
        self.copy("cluster.secret", "users.toml", "server.pem", "server.pem.key", "ca.pem")
        self.copy("haproxy.cfg", "nginx.conf")
        for host in "abc":
            self.start(host, EARLIER or PROGRAM)
        until(self.leader)
        self.balancer = self.shell(self.BALANCER, "queue", wait=False)
        until(lambda: "ready" in self.shell(f"curl -s --cacert ca.pem {ENDPOINT}/readyz || true"))
        self.run_applications()
        self.settle()

    def change(self):
        for host in sorted("abc", key=until(self.leader).__eq__):
            self.hosts[host].terminate()
            self.assertEqual(self.hosts[host].wait(), 0)
            self.start(host)
            until(self.leader)
            self.settle()
        self.shell(CERTIFICATE)
        self.copy("server.pem", "server.pem.key")
        self.balancer.send_signal(self.RELOAD)
        new = self.shell("openssl x509 -in server.pem")
        for place in "queue.example.com:8443", "a.example.com:7311":
            show = f"openssl s_client -connect {place} </dev/null 2>&1 || true"
            until(lambda show=show: new in self.shell(show))
        self.settle()
        self.assertEqual(self.errors, [])
        self.shell(REVOKE)
        self.copy("users.toml")
        until(lambda: len(self.errors) > 25)
        self.settle()
        self.assertEqual({user for user, _ in self.errors}, {"partner"})
        ran = [job for name in ("mails", "orders", "payments") for job in self.lines(f"{name}.txt")]
        self.assertEqual([job for job, n in collections.Counter(ran).items() if n > 1], [])
        waits = [(self.done[job] - at, job) for job, at in [*self.sent.items()] if job in self.done]
        print(f"{len(waits)} jobs; the longest wait: {max(waits)}", file=sys.stderr)
        self.assertLess(max(waits)[0], WAIT_MAX)
        audit = "".join(path.read_text() for path in self.folder.glob("?/audit.json"))
        self.assertIn('"event":"login-refused","address":"192.0.2.1"', audit)

    def crash(self):
        self.hosts[until(self.leader)].kill()
        self.settle()
        order = [int(job.split("-")[1]) for job in dict.fromkeys(self.lines("payments.txt"))]
        self.assertEqual(order, sorted(order))
        self.assertEqual([worker.poll() for worker in self.workers], [None, None])


class Haproxy(Recipe, unittest.TestCase):
    # The SDK repeats nothing, so that each error shows.
    BALANCER, RELOAD, ATTEMPTS = HAPROXY, signal.SIGUSR2, 1


class Nginx(Recipe, unittest.TestCase):
    # A reload closes idle connections, which needs a second attempt. As root, nginx would change
    # to a user that the namespace lacks.
    BALANCER, RELOAD, ATTEMPTS = (f"unshare --map-user=1 {NGINX}", signal.SIGHUP, 2)

    def build_network(self):
        super().build_network()
        self.shell("mount -t tmpfs none /var/lib/nginx; mount -t tmpfs none /var/log/nginx")
