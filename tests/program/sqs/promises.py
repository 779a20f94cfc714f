"""The promises of SQS about repeats, late deletes, backlogs and what was set."""

import json
import sys
from pathlib import Path

from harness import ENDPOINT, PROGRAM, Case, bodies, fetch, handles, redrive, until

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "clients/python/src"))
import ringway
from ringway.core.requests import control


class Promises(Case):
    def test_a_receive_can_be_repeated_until_a_message_is_changed(self):
        queue = self.create("again.fifo")
        for body in "abc":
            self.send(queue, body, MessageGroupId="g")
        first = self.receive(queue, 2, ReceiveRequestAttemptId="one")
        self.crash()
        again = self.receive(queue, 2, ReceiveRequestAttemptId="one")
        self.assertEqual((bodies(first), handles(again)), (["a", "b"], handles(first)))
        self.assertEqual(self.receive(queue, ReceiveRequestAttemptId="other"), [])
        self.delete(queue, again[0])
        self.assertEqual(self.receive(queue, ReceiveRequestAttemptId="one"), [])

    def test_a_repeated_send_gets_the_id_of_the_first(self):
        queue = self.create("ids.fifo")
        sent = [self.send(queue, body, MessageGroupId="g")["MessageId"] for body in "aba"]
        got = [message["MessageId"] for message in self.receive(queue)]
        self.assertEqual((sent, len(set(got))), (got + got[:1], 2))

    def test_a_fifo_queue_refuses_rather_than_forgets(self):
        self.ringway("queue declare few.fifo --dedup-max 3")
        more = {"MessageGroupId": "g", "queue": "few.fifo", "body": "x"}
        first = [self.send(MessageDeduplicationId=name, **more) for name in "abc"]
        self.refused("RequestThrottled", self.send, MessageDeduplicationId="d", **more)
        again = self.send(MessageDeduplicationId="a", **more)
        self.assertEqual(again["SequenceNumber"], first[0]["SequenceNumber"])
        self.ringway("queue alter few.fifo --dedup 1s")
        self.refused("UnsupportedOperation", self.send, MessageDeduplicationId="e", **more)

    def test_a_slow_last_attempt_can_delete_until_the_next_receive(self):
        dead = self.create("failed")
        queue = self.create("slow", VisibilityTimeout=1, RedrivePolicy=redrive("failed", 1))
        for body in "ab":
            self.send(queue, body)
        first, _ = self.receive(queue)
        until(lambda: self.counts(queue) == [2, 0, 0])
        self.crash()
        self.delete(queue, first)
        self.assertEqual(self.receive(queue), [])
        self.assertEqual(bodies(until(lambda: self.receive(dead))), ["b"])

    def test_only_the_disk_limits_a_backlog(self):
        self.create("large")
        options = self.ringway("queue show large --json")
        self.assertEqual(options.count(str(2**50)), 2, options)
        with ringway.connect("127.0.0.1", token=self.key[1]) as native:
            full = native.declare("native", lease=5)
            self.assertTrue(full.ask(lambda queue: control(queue, "queue", {"lift": {}}), None))
            self.assertEqual(self.ringway("queue show native --json").count(str(2**50)), 2)
            native.declare("native", lease=5)
        self.ringway("queue declare chosen --messages-max 1")
        self.send("chosen", "first")
        self.refused("OverLimit", self.send, "chosen", "second")

    def test_long_attributes_are_headers_on_all_interfaces(self):
        queue, value = self.create("long"), "x" * 1200
        given = {"context": {"DataType": "String", "StringValue": value}}
        self.spawn(
            *(PROGRAM, "work", self.create("pool").split("/")[-1], "-n", "1"),
            *("--", "sh", "-c", "head -n 1 >new; mv new job; sleep 600"),
            cwd=self.folder,
            env={"RINGWAY_TOKEN": self.key[1]},
        )
        native = ringway.connect("127.0.0.1", token=self.key[1]).open("long")
        bearer = {"authorization": f"Bearer {self.key[1]}"}
        for body in "short", "long" * 50_000:
            for _ in range(3):
                self.send(queue, body, MessageAttributes=given)
            self.assertTrue(self.ringway("queue take long --ack") == f"{body}\n")
            _, text = fetch(f"{ENDPOINT}/v1/queues/long/take?ack=true", b"", bearer)
            [got] = json.loads(text)["messages"]
            self.assertTrue((got["payload"], got["headers"]["context"]) == (body, value))
            [got] = native.take(1)
            self.assertTrue((got.read(), got.headers["context"]) == (body.encode(), value.encode()))
            self.assertNotIn("sqs:trailer", got.headers)
            got.ack()
        self.send("pool", body, MessageAttributes=given)
        until(Path(self.folder, "job").exists)
        job = json.loads(Path(self.folder, "job").read_text())
        self.assertTrue((job["payload"], job["headers"]["context"]) == (body, value))

    def test_what_was_set_comes_back(self):
        self.create("target")
        policy = redrive("target", 4).replace("000000000000", "123456789012")
        found = self.attributes(self.create("source", RedrivePolicy=policy))
        self.assertEqual(json.loads(found["RedrivePolicy"]), json.loads(policy))
        self.assertEqual(found["SqsManagedSseEnabled"], "false")

    def test_a_protection_without_an_effect_is_refused(self):
        queue, deny = self.create("unprotected"), {"Effect": "Deny", "Action": "sqs:*"}
        for attributes in (
            {"SqsManagedSseEnabled": "true"},
            {"KmsMasterKeyId": "alias/aws/sqs"},
            {"Policy": json.dumps({"Statement": deny})},
            {"Policy": json.dumps({"Statement": [{"Effect": "Allow"}, deny]})},
            {"RedriveAllowPolicy": json.dumps({"redrivePermission": "denyAll"})},
        ):
            self.refused("InvalidAttributeValue", self.create, "protected", **attributes)
            change = self.sqs.set_queue_attributes
            self.refused("InvalidAttributeValue", change, QueueUrl=queue, Attributes=attributes)
        self.create("allowed", SqsManagedSseEnabled="false", Policy='{"Statement": []}')

    def test_requests_are_counted_by_action_and_result(self):
        self.refused("NonExistentQueue", self.sqs.list_queue_tags, QueueUrl="missing")
        _, text = fetch(f"{ENDPOINT}/metrics", None, {"authorization": f"Bearer {self.key[1]}"})
        self.assertIn('{action="ListQueueTags",result="QueueDoesNotExist"} 1\n', text)
