"""Each action of SQS, in the protocol that the installed boto3 speaks."""

import hashlib
import json
import os

from harness import ENDPOINT, Case, arn, bodies, redrive, until


def text(value, kind="String"):
    return {"DataType": kind, "StringValue": value}


class Actions(Case):
    def test_the_protocol_is_the_intended_one(self):
        kind = self.sqs.list_queues()["ResponseMetadata"]["HTTPHeaders"]["content-type"]
        self.assertEqual(kind == "text/xml", "PYTHONPATH" in os.environ)

    def test_queues_are_created_listed_and_replaced(self):
        urls = [self.create(f"listed-{n}") for n in range(5)]
        self.assertEqual(urls[0], f"{ENDPOINT}/000000000000/listed-0")
        self.assertEqual(self.sqs.get_queue_url(QueueName="listed-1")["QueueUrl"], urls[1])
        self.assertEqual(self.create("listed-0", DelaySeconds=0), urls[0])
        self.refused("QueueAlreadyExists", self.create, "listed-0", DelaySeconds=1)
        self.refused("InvalidAttributeValue", self.create, "listed-9", DelaySeconds=901)
        self.refused("InvalidAttributeName", self.create, "listed-9", Colour="red")
        pages = self.sqs.get_paginator("list_queues").paginate(
            QueueNamePrefix="listed-", PaginationConfig={"PageSize": 2}
        )
        self.assertEqual([page["QueueUrls"] for page in pages], [urls[:2], urls[2:4], urls[4:]])
        self.send(urls[0], "old")
        [old] = self.receive(urls[0])
        self.sqs.delete_queue(QueueUrl=urls[0])
        self.refused("NonExistentQueue", self.sqs.get_queue_url, QueueName="listed-0")
        self.ringway("queue declare listed-0")
        self.send(urls[0], "new")
        self.refused("ReceiptHandleIsInvalid", self.delete, urls[0], old)

    def test_attributes_tags_and_policies_are_kept(self):
        queue = self.create("described")
        self.send(queue, "now")
        self.sqs.set_queue_attributes(QueueUrl=queue, Attributes={"DelaySeconds": "900"})
        self.send(queue, "later")
        self.assertEqual(self.counts(queue), [1, 0, 1])
        self.ringway("queue alter described --lease 7s")
        self.assertEqual(self.attributes(queue)["VisibilityTimeout"], "7")
        self.sqs.tag_queue(QueueUrl=queue, Tags={"<a>": "", "b": "2"})
        self.sqs.untag_queue(QueueUrl=queue, TagKeys=["b"])
        self.assertEqual(self.sqs.list_queue_tags(QueueUrl=queue)["Tags"], {"<a>": ""})
        self.sqs.add_permission(QueueUrl=queue, Label="l", AWSAccountIds=["1"], Actions=["*"])
        self.assertEqual(json.loads(self.attributes(queue)["Policy"])["Statement"][0]["Sid"], "l")
        self.sqs.remove_permission(QueueUrl=queue, Label="l")
        self.assertNotIn("Policy", self.attributes(queue))

    def test_messages_arrive_unchanged(self):
        queue = self.create("contents")
        mixed = {
            "n": text("1.5", "Number.float"),
            "b": {"DataType": "Binary", "BinaryValue": bytes(range(256))},
            "ringway-id": text("\n"),
            "L" * 256: text("é" * 40_000),
        }
        for body, attributes in [
            (' </Body><!-- ]]> &amp; "\\ \r\n\t+%20 😀, ', mixed),
            ("many", {f"a{n}": text("v" * 900) for n in range(10)}),
            ("<é" * 349_525 + ".", {}),
            ("known", {"MyAttribute": text("foobar")}),
        ]:
            sent = self.send(queue, body, MessageAttributes=attributes, MessageGroupId="g" * 128)
            [got] = self.receive(queue)
            self.assertTrue((got["Body"], got.get("MessageAttributes", {})) == (body, attributes))
            md5 = hashlib.md5(body.encode()).hexdigest()
            self.assertEqual((sent["MD5OfMessageBody"], got["MD5OfBody"]), (md5, md5))
            for field in "MessageId", "MD5OfMessageAttributes":
                self.assertEqual(got.get(field), sent.get(field))
        self.assertEqual(sent["MD5OfMessageAttributes"], "adb59cd4678ea5a855436b949cd07ab6")
        self.refused("InvalidParameterValue", self.send, queue, "x" * (2**20 + 1))

    def test_other_interfaces_share_the_messages(self):
        queue = self.create("shared")
        self.send(queue, "for a pool", MessageAttributes={"colour": text("red")})
        taken = self.ringway("queue take shared --ack --json")
        self.assertTrue(all(word in taken for word in ['"for a pool"', '"colour"', '"red"']), taken)
        self.ringway("queue put shared --raw --header size=9 --tenant acme", b"\xff\0")
        [got] = self.receive(queue)
        self.assertEqual((got["Body"], got["Attributes"]["MessageGroupId"]), ("/wA=", "acme"))
        wanted = {"size": text("9"), "ringway.encoding": text("base64")}
        self.assertEqual(got["MessageAttributes"], wanted)

    def test_groups_of_a_standard_queue_take_turns(self):
        queue = self.create("fair")
        for body in "aaab":
            self.send(queue, body, MessageGroupId=body)
        self.assertEqual(bodies(self.receive(queue)), list("abaa"))

    def test_each_entry_of_a_batch_has_its_result(self):
        queue = self.create("batches")

        def results(call, name, values, **more):
            entries = [{"Id": str(n), name: it, **more} for n, it in enumerate(values)]
            reply = call(QueueUrl=queue, Entries=entries)
            return len(reply["Successful"]), [(it["Id"], it["Code"]) for it in reply["Failed"]]

        sent = results(self.sqs.send_message_batch, "MessageBody", "\0abcdefghi")
        self.assertEqual(sent, (9, [("0", "InvalidMessageContents")]))
        got = self.receive(queue, 4) + self.receive(queue)
        self.assertEqual(bodies(got), list("abcdefghi"))
        handles = ["\0<"] + [it["ReceiptHandle"] for it in got]
        failed, hide = [("0", "ReceiptHandleIsInvalid")], self.sqs.change_message_visibility_batch
        hidden = results(hide, "ReceiptHandle", handles[:3], VisibilityTimeout=0)
        self.assertEqual((hidden, self.counts(queue)), ((2, failed), [2, 7, 0]))
        deleted = results(self.sqs.delete_message_batch, "ReceiptHandle", handles)
        self.assertEqual((deleted, self.counts(queue)), ((9, failed), [0, 0, 0]))

    def test_each_message_has_its_own_visibility(self):
        queue = self.create("visibility")
        for body in "abc":
            self.send(queue, body)
        first, second, _ = self.receive(queue)
        self.hide(queue, second, 1)
        [again] = until(lambda: self.receive(queue, WaitTimeSeconds=20))
        self.assertEqual(again["MessageId"], second["MessageId"])
        self.assertEqual(again["Attributes"]["ApproximateReceiveCount"], "2")
        for seconds in 0, 1:
            self.refused("InvalidParameterValue", self.hide, queue, second, seconds)
        self.assertEqual(self.counts(queue), [0, 3, 0])
        self.hide(queue, again, 0)
        self.assertEqual(self.counts(queue), [1, 2, 0])
        for message in first, first, second:
            self.delete(queue, message)
        self.assertEqual(self.counts(queue), [0, 1, 0])
        self.refused("InvalidParameterValue", self.hide, queue, again, 5)

    def test_messages_that_time_out_stay_together(self):
        queue = self.create("timeouts", VisibilityTimeout=1)
        for body in "ab":
            self.send(queue, body)
        for _ in range(3):
            until(lambda: self.counts(queue) == [2, 0, 0])
            self.assertEqual(bodies(self.receive(queue)), ["a", "b"])

    def test_a_fifo_queue_deduplicates_until_it_is_purged(self):
        queue = self.create("purged.fifo")
        for body in "a1", "b1", "a2", "a1", "a3":
            self.send(queue, body, MessageGroupId=body[0])
        got = self.receive(queue, 2)
        self.assertEqual((bodies(got), bodies(self.receive(queue))), (["a1", "a2"], ["b1"]))
        self.hide(queue, got[1], 0)
        self.refused("InvalidParameterValue", self.delete, queue, got[1])
        self.ringway("queue put purged.fifo later --delay 1h")
        self.assertEqual(self.counts(queue), [2, 2, 1])
        self.sqs.purge_queue(QueueUrl=queue)
        self.crash()
        self.assertEqual(self.counts(queue), [0, 0, 0])
        self.send(queue, "a1", MessageGroupId="a")
        self.assertEqual(bodies(self.receive(queue)), ["a1"])

    def test_dead_letters_of_any_size_leave_and_return(self):
        dead, long = self.create("failed"), "0123456789" * 20_000
        sources = [self.create(f"source-{n}", RedrivePolicy=redrive("failed", 1)) for n in range(4)]
        listed = self.sqs.list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"]
        self.assertEqual(listed, sources)
        for source in sources:
            self.send(source, source)
            self.send(source, long)
            self.receive(source, VisibilityTimeout=0)
        until(lambda: self.counts(dead) == [8, 0, 0])
        [got] = self.receive(dead, 1, VisibilityTimeout=0)
        origin = arn(got["Body"].split("/")[-1])
        self.assertEqual(got["Attributes"]["DeadLetterQueueSourceArn"], origin)
        self.sqs.start_message_move_task(SourceArn=arn("failed"))
        until(lambda: self.task("failed")["Status"] == "COMPLETED")
        for source in sources:
            self.assertTrue(bodies(self.receive(source)) == [source, long])
        self.ringway("queue put failed", b"more\n" * 900)
        task = self.sqs.start_message_move_task(
            SourceArn=arn("failed"), DestinationArn=arn("source-0"), MaxNumberOfMessagesPerSecond=1
        )
        self.sqs.cancel_message_move_task(TaskHandle=task["TaskHandle"])
        self.assertEqual(self.task("failed")["Status"], "CANCELLED")

    def test_counts_are_of_the_default_group_and_dead_letters_may_share_an_id(self):
        dead = self.create("shared")
        self.ringway("queue group create shared audit")
        source = self.create("twice", RedrivePolicy=redrive("shared", 1))
        for _ in range(2):
            self.ringway("queue put twice x --id order-7")
            self.receive(source, VisibilityTimeout=0)
        until(lambda: self.counts(dead) == [2, 0, 0])
        self.assertEqual(bodies(self.receive(dead)), ["x", "x"])

    def test_a_shorter_delay_keeps_the_order_of_a_fifo_queue(self):
        queue = self.create("hurried.fifo", DelaySeconds=900)
        self.send(queue, "first", MessageGroupId="g")
        self.sqs.set_queue_attributes(QueueUrl=queue, Attributes={"DelaySeconds": "0"})
        self.send(queue, "second", MessageGroupId="g")
        self.assertEqual(bodies(self.receive(queue)), ["first", "second"])

    def test_a_move_task_fails_although_messages_wait_behind_the_refused_one(self):
        self.create("stray.fifo")
        self.create("origin.fifo", RedrivePolicy=redrive("stray.fifo", 1))
        self.ringway("queue put stray.fifo a b --key g")
        self.sqs.start_message_move_task(SourceArn=arn("stray.fifo"))
        until(lambda: self.task("stray.fifo")["Status"] == "FAILED")

    def test_a_move_task_waits_for_the_messages_behind_one_in_flight(self):
        dead = self.create("held.fifo")
        target = self.create("home.fifo", RedrivePolicy=redrive("held.fifo", 9))
        self.ringway("queue put held.fifo a b c --key g")
        self.ringway("queue put held.fifo d --key h")
        [got] = self.receive(dead, 1, VisibilityTimeout=600)
        self.sqs.start_message_move_task(
            SourceArn=arn("held.fifo"), DestinationArn=arn("home.fifo")
        )
        until(lambda: self.counts(target) == [1, 0, 0])
        self.assertEqual(self.task("held.fifo")["Status"], "RUNNING")
        self.sqs.delete_message(QueueUrl=dead, ReceiptHandle=got["ReceiptHandle"])
        until(lambda: self.task("held.fifo")["Status"] == "COMPLETED")
        self.assertEqual(self.counts(target), [3, 0, 0])

    def test_a_deleted_queue_takes_its_hidden_dead_letters_along(self):
        for line in "declare native", "declare native.dead", "put native.dead x":
            self.ringway(f"queue {line}")
        self.sqs.delete_queue(QueueUrl=self.sqs.get_queue_url(QueueName="native")["QueueUrl"])
        self.assertFalse(self.ringway("queue ls native"))
