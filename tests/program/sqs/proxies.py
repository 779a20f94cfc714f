"""Clients that share an address or a connection, as they do behind a proxy."""

import contextlib
import json
import socket
import threading
import time
from http.client import HTTPConnection, HTTPException
from itertools import product
from pathlib import Path

from access import LIST, headers
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import ENDPOINT, Case, bodies, client, fetch, redrive, until

TOKEN = "short"


def signed(key, action, fields, url=ENDPOINT, **more):
    given, body = ({"X-Amz-Target": f"AmazonSQS.{action}", **more}, json.dumps(fields).encode())
    request = AWSRequest("POST", url, given, body)
    SigV4Auth(Credentials(*key), "sqs", "any").add_auth(request)
    return body, dict(request.prepare().headers)


def ask(connection, *request):
    connection.request("POST", "/", *request)
    response = connection.getresponse()
    return response.status, json.load(response)


class Shared(Case):
    FLAGS = f"{Case.FLAGS} --audit-log audit.log --proxies 127.0.0.2 --token {TOKEN}"

    def user(self, words):
        key = self.add_user(words)
        until(lambda: fetch(ENDPOINT, b"{}", headers(key))[0] == 200)
        return key

    def audit(self):
        return [json.loads(it) for it in Path(self.folder, "audit.log").read_text().splitlines()]

    def test_wrong_keys_lock_out_no_other_user(self):
        shared, errors = HTTPConnection("127.0.0.1", 7311, source_address=("127.0.0.9", 0)), []
        short = {**LIST, "authorization": f"Bearer {TOKEN}"}
        self.assertEqual(ask(shared, b"{}", short)[0], 200)
        for number in range(30):
            self.assertEqual(
                ask(shared, *signed([f"OLD{number}", "old"], "ListQueues", {}))[0], 403
            )
            _, error = ask(shared, b"{}", {**LIST, "authorization": f"Bearer {number}"})
            errors.append(error["__type"].split("#")[-1])
        self.assertEqual(errors[19:21], ["AccessDeniedException", "RequestThrottled"])
        # The connection has shown the right token before, but this can be a guess.
        self.assertEqual(ask(shared, b"{}", short)[1]["__type"], error["__type"])
        self.assertEqual(ask(shared, *signed(self.key, "ListQueues", {}))[0], 200)
        client(["token", TOKEN]).list_queues()

    def test_a_revocation_spares_the_other_users_of_a_connection(self):
        queue, old = self.create("polled"), self.user("old --put polled")
        shared = HTTPConnection("127.0.0.1", 7311)
        self.assertEqual(ask(shared, *signed(old, "ListQueues", {}))[0], 200)

        def revoke():
            self.ringway("token revoke old --users users.toml")
            until(lambda: fetch(ENDPOINT, b"{}", headers(old))[0] == 403)
            self.send(queue, "later")

        threading.Thread(target=revoke).start()
        poll = signed(self.key, "ReceiveMessage", {"QueueUrl": queue, "WaitTimeSeconds": 20})
        self.assertEqual(bodies(ask(shared, *poll)[1]["Messages"]), ["later"])
        self.assertEqual(ask(shared, *signed(old, "ListQueues", {}))[0], 403)

    def test_only_a_proxy_can_name_its_client(self):
        key = self.user("seen --put a --connections 1")
        for source, claim in ("127.0.0.2", "192.0.2.7"), ("127.0.0.3", "192.0.2.8"):
            connection = HTTPConnection("127.0.0.1", 7311, source_address=(source, 0))
            self.addCleanup(connection.close)
            request = signed(key, "ListQueues", {}, **{"X-Forwarded-For": f"10.0.0.1, {claim}"})
            until(lambda it=(connection, *request): ask(*it)[0] == 200)

        def seen():
            return {it["address"] for it in self.audit() if it.get("user") == "seen"}

        until(lambda: seen() == {"127.0.0.1", "192.0.2.7", "127.0.0.3"})

    def test_a_prefix_covers_its_queues_and_a_refusal_is_logged_as_one(self):
        self.create("foreign")
        self.sqs = client(self.user("shop --administer shop-* --put shop-*"))
        self.send(self.create("shop-mail"), "job")
        self.refused("AccessDenied", self.create, "shopping")
        self.refused("AccessDenied", self.create, "shop-new", RedrivePolicy=redrive("foreign", 1))
        self.create("shop-last")
        until(lambda: any(it.get("queue") == "shop-last" for it in self.audit()))
        events = [
            it["event"]
            for it in self.audit()
            if it.get("queue") in ("shop-new", "foreign") and it["user"] == "shop"
        ]
        self.assertEqual(events, ["refused"])

    def test_the_messages_of_a_client_that_has_gone_return_at_once(self):
        queue, gone = self.create("left"), HTTPConnection("127.0.0.1", 7311)
        poll = signed(self.key, "ReceiveMessage", {"QueueUrl": queue, "WaitTimeSeconds": 20})
        gone.request("POST", "/", *poll)
        time.sleep(0.2)
        gone.close()
        self.send(queue, "job")
        self.assertEqual(bodies(self.receive(queue, WaitTimeSeconds=20)), ["job"])

    def test_a_path_is_signed_without_empty_segments(self):
        body, given = signed(self.key, "ListQueues", {}, f"{ENDPOINT}//000000000000//")
        self.assertEqual(fetch(f"{ENDPOINT}//000000000000//", body, given)[0], 200)


class Public(Case):
    URL = "https://queue.example.com:8443/sqs"
    FLAGS = f"{Case.FLAGS} --sqs-url {URL} --sqs-account 123456789012 --http-idle 6s"

    def test_urls_and_arns_are_the_public_ones(self):
        queue = self.create("jobs")
        self.assertEqual(queue, f"{self.URL}/123456789012/jobs")
        self.assertIn(":123456789012:jobs", self.attributes(queue)["QueueArn"])
        for url in queue, "http://other/queue/us-east-1/000000000000/jobs":
            self.send(url, "job")
        # A proxy has removed the path and replaced the host.
        self.assertEqual(fetch(ENDPOINT, *signed(self.key, "ListQueues", {}, self.URL))[0], 200)

    def test_a_spare_connection_is_served_later_and_ends_when_it_is_idle(self):
        spare = HTTPConnection("127.0.0.1", 7311)
        spare.sock = socket.create_connection(("127.0.0.1", 7311))
        time.sleep(2.5)
        self.assertEqual(ask(spare, b"{}", headers(self.key, LIST))[0], 200)
        self.assertEqual(spare.sock.recv(1), b"")


class Stopping(Case):
    def test_a_spare_connection_is_closed_without_a_word(self):
        with socket.create_connection(("127.0.0.1", 7311)) as spare:
            time.sleep(0.2)
            self.server.terminate()
            with contextlib.suppress(ConnectionResetError):
                self.assertEqual(spare.recv(100), b"")
        self.assertEqual(self.server.wait(), 0)


class Moves(Case):
    @classmethod
    def start(cls):
        flags = "--shards 1 --data {0} --listen 127.0.0.{0} --cluster-listen 127.0.0.{0}"
        hosts = "--cluster-hosts 127.0.0.1,127.0.0.2,127.0.0.3"
        cls.hosts = {n: cls.serve(f"{flags.format(n)} {hosts}") for n in (1, 2, 3)}
        until(lambda: all(fetch(f"http://127.0.0.{n}:7311/readyz")[0] == 200 for n in cls.hosts))

    def test_planned_changes_of_a_cluster_lose_no_reply(self):
        queues, ends = [self.create(f"moved-{n}") for n in range(3)], threading.Event()
        sent, got = [], []

        def repeat(host, queue, is_sender):
            connection = HTTPConnection(f"127.0.0.{host}", 7311)
            while not ends.wait(0.01):
                fields = {"QueueUrl": queue, "MessageBody": "job", "WaitTimeSeconds": 1}
                action = "SendMessage" if is_sender else "ReceiveMessage"
                try:
                    _, reply = ask(connection, *signed(self.key, action, fields))
                except (OSError, HTTPException):
                    connection.close()
                    continue
                sent.extend([reply] if "MessageId" in reply else [])
                got.extend(reply.get("Messages", []))

        work = product(self.hosts, queues, (True, False))
        threads = [threading.Thread(target=repeat, args=it, daemon=True) for it in work]
        for thread in threads:
            thread.start()
        for change in "balance", "lead 127.0.0.2", "balance", None:
            enough = len(got) + 50
            until(lambda enough=enough: len(got) > enough)
            if change:
                self.ringway(f"cluster {change}")
        self.hosts[3].terminate()
        self.assertEqual(self.hosts[3].wait(), 0)
        ends.set()
        for thread in threads:
            thread.join()
        self.sqs = client(self.key, attempts=12)
        counts = [sum(it) for it in zip(*map(self.counts, queues), strict=True)]
        self.assertEqual(counts, [len(sent) - len(got), len(got), 0])
