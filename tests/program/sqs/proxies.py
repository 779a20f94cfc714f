"""Clients that share an address or a connection, as they do behind a proxy."""

import json
import socket
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

from access import LIST, headers
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import ENDPOINT, Case, bodies, client, fetch, redrive, until

TOKEN = "the-token-of-this-server-which-is-long"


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
        shared, statuses = HTTPConnection("127.0.0.1", 7311), []
        for number in range(30):
            self.assertEqual(
                ask(shared, *signed([f"OLD{number}", "old"], "ListQueues", {}))[0], 403
            )
            statuses.append(ask(shared, b"{}", {**LIST, "authorization": f"Bearer {number}"})[0])
        self.assertEqual(statuses, 20 * [403] + 10 * [503])
        for key in self.key, ["token", TOKEN]:
            self.assertEqual(ask(shared, *signed(key, "ListQueues", {}))[0], 200)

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
