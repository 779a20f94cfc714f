"""Signatures, permissions, browsers, and requests that are too long."""

import datetime
import socket
from pathlib import Path
from unittest import mock

from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import ENDPOINT, Case, arn, client, fetch, redrive, until

LIST = {"X-Amz-Target": "AmazonSQS.ListQueues"}


def sign(signer, request, minutes_ago=0):
    then = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(minutes=minutes_ago)
    with mock.patch("botocore.auth.get_current_datetime", return_value=then):
        signer.add_auth(request)
    return request.prepare()


def headers(key, given=LIST, service="sqs", minutes_ago=0):
    signer = SigV4Auth(Credentials(*key), service, "any")
    return dict(sign(signer, AWSRequest("POST", ENDPOINT, given, b"{}"), minutes_ago).headers)


class Users(Case):
    FLAGS = f"{Case.FLAGS} --audit-log audit.log"

    def user(self, words):
        key = self.add_user(words)
        until(lambda: fetch(ENDPOINT, b"{}", headers(key))[0] == 200)
        return key

    def test_a_move_task_needs_only_its_two_queues_and_is_audited(self):
        for name in "move-from", "move-to":
            self.create(name)
        self.create("unseen", RedrivePolicy=redrive("move-from", 1))
        key = self.user("mover --administer move-from --administer move-to")
        start = client(key).start_message_move_task
        self.refused("AccessDenied", start, SourceArn=arn("move-from"))
        start(SourceArn=arn("move-from"), DestinationArn=arn("move-to"))
        until(lambda: '"request":"move-start"' in Path(self.folder, "audit.log").read_text())

    def test_a_signature_covers_the_whole_request(self):
        right = headers(self.key, {**LIST, "X-Note": "two  spaces"})
        self.assertEqual(fetch(ENDPOINT, b"{}", right)[0], 200)
        for path, body, given in [
            ("/", b"{}", LIST),
            ("/", b"[]", right),
            ("/a", b"{}", right),
            ("/?a=1", b"{}", right),
            ("/", b"{}", {**right, "Host": "other"}),
            ("/", b"{}", {**right, "X-Amz-Target": "AmazonSQS.DeleteQueue"}),
            ("/", b"{}", {**headers(self.key, {}), **LIST}),
            ("/", b"{}", headers([self.key[0], "wrong"])),
            ("/", b"{}", headers(["UNKNOWN", self.key[1]])),
            ("/", b"{}", headers(self.key, service="s3")),
            ("/", b"{}", headers(self.key, minutes_ago=16)),
            ("/", b"{}", headers(self.key, minutes_ago=-25)),
        ]:
            self.assertEqual(fetch(ENDPOINT + path, body, given)[0], 403, (path, body, given))
        until(lambda: "missing or wrong" in Path(self.folder, "audit.log").read_text())

    def test_a_signed_url_holds_until_it_expires(self):
        queue, wanted = self.create("linked"), {"Action": "SendMessage", "MessageBody": "a b/é~+"}
        signer = SigV4QueryAuth(Credentials(*self.key), "sqs", "any", expires=3600)
        url, old = (sign(signer, AWSRequest("GET", queue, params=wanted), m).url for m in (30, 61))
        statuses = [fetch(it)[0] for it in (url, old, url + "&DelaySeconds=1")]
        self.assertEqual(statuses, [200, 403, 403])
        [got] = self.receive(queue)
        self.assertEqual((got["Body"], got["Attributes"]["SenderId"]), ("a b/é~+", "owner"))

    def test_permissions_apply_until_the_user_is_revoked(self):
        queue, hidden = self.create("orders"), self.create("hidden")
        self.send(hidden, "secret")
        self.send(queue, "first")
        [got] = self.receive(queue)
        key = self.user("shop --put orders --administer own")
        self.sqs = client(key)
        self.send(self.create("orders"), "second")
        self.assertEqual(self.sqs.list_queues()["QueueUrls"], [queue])
        self.refused("AccessDenied", self.receive, queue)
        self.refused("AccessDenied", self.delete, queue, got)
        self.refused("AccessDenied", self.hide, queue, got, 0)
        self.refused("AccessDenied", self.sqs.purge_queue, QueueUrl=queue)
        self.refused("AccessDenied", self.sqs.tag_queue, QueueUrl=queue, Tags={"a": "b"})
        self.refused("AccessDenied", self.send, hidden, "")
        self.refused("AccessDenied", self.create, "orders.fifo")
        self.refused("AccessDenied", self.create, "own", RedrivePolicy=redrive("orders", 1))
        self.create("own")
        self.ringway("token revoke shop --users users.toml")
        until(lambda: fetch(ENDPOINT, b"{}", headers(key))[0] == 403)

    def test_a_move_task_reaches_only_the_sources(self):
        dead, other = self.create("failed"), self.create("other")
        self.create("source", RedrivePolicy=redrive("failed", 1))
        self.ringway("queue put failed stray --header ringway-queue=other")
        self.sqs.start_message_move_task(SourceArn=arn("failed"))
        until(lambda: self.task("failed")["Status"] == "FAILED")
        self.assertEqual((self.counts(dead), self.counts(other)), ([1, 0, 0], [0, 0, 0]))

    def test_secrets_are_not_shown(self):
        users = Path(self.folder, "users.toml")
        self.assertEqual(users.stat().st_mode & 0o777, 0o600)
        users.chmod(0o644)
        key = self.add_user("second --put a")
        self.assertEqual(users.stat().st_mode & 0o777, 0o600)
        listed = self.ringway("token ls --json --users users.toml")
        self.assertEqual([part in listed for part in key], [True, False])


class Encrypted(Case):
    @classmethod
    def start(cls):
        cls.ringway("cert dev .")
        cls.serve(f"{cls.FLAGS} --cert server.pem --key server-key.pem")
        cls.ringway("queue --address ringways://localhost --ca ca.pem ls")

    def test_urls_have_the_scheme_and_the_host_of_the_request(self):
        self.sqs = client(self.key, "https://localhost:7311", verify=f"{self.folder}/ca.pem")
        self.assertEqual(self.create("safe"), "https://localhost:7311/000000000000/safe")


class NoUsers(Case):
    FLAGS = "--shards 1 --auto-declare"

    def test_any_signature_is_accepted_but_no_browser(self):
        queue = self.create("open")
        self.refused("NonExistentQueue", self.send, "missing", "text")
        link = f"{queue}?Action=DeleteQueue"
        for given in {"Origin": "http://shop.test"}, {"Sec-Fetch-Site": "none"}:
            self.assertEqual(fetch(link, None, given)[0], 403)
        self.assertEqual(fetch(link)[0], 200)

    def test_a_long_request_is_refused_before_its_body(self):
        with socket.create_connection(("127.0.0.1", 7311)) as peer:
            peer.sendall(b"POST /?Action=A HTTP/1.1\r\nhost: a\r\ncontent-length: 7000000\r\n\r\n")
            self.assertIn(b" 400 ", peer.recv(100))
