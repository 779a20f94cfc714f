"""Calls each action of SQS that commit b103ce0b serves, and some in the Query protocol too."""

import hashlib
import json
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlencode
from xml.etree import ElementTree

from shell import PATIENCE, run, serve, until

address, _ = serve()


def post(body: str, headers: dict[str, str], status: int) -> bytes:
    connection = HTTPConnection(address, timeout=PATIENCE)
    connection.request("POST", "/", body, headers)
    with connection.getresponse() as response:
        assert response.status == status, response.read()
        return response.read()


def call(action: str, status: int = 200, **fields: object) -> Any:
    headers = {"content-type": "application/x-amz-json-1.0", "x-amz-target": f"AmazonSQS.{action}"}
    return json.loads(post(json.dumps(fields), headers, status) or "{}")


def query(element: str, **fields: str) -> str | None:
    headers = {"content-type": "application/x-www-form-urlencoded"}
    answer = post(urlencode({"Version": "2012-11-05", **fields}), headers, 200)
    return ElementTree.fromstring(answer).findtext(f".//{{*}}{element}")


def receive(url: str, **fields: object) -> Any:
    return call("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=20, **fields)["Messages"]


def attribute(url: str, name: str) -> Any:
    return call("GetQueueAttributes", QueueUrl=url, AttributeNames=[name])["Attributes"][name]


jobs, dead = (call("CreateQueue", QueueName=name)["QueueUrl"] for name in ("jobs", "dead"))
assert jobs == f"http://{address}/000000000000/jobs"
assert call("ListQueues", QueueNamePrefix="jo")["QueueUrls"] == [jobs]
assert call("GetQueueUrl", 400, QueueName="none")["__type"].endswith("#QueueDoesNotExist")
call("TagQueue", QueueUrl=jobs, Tags={"team": "shop", "old": "yes"})
call("UntagQueue", QueueUrl=jobs, TagKeys=["old"])
assert call("ListQueueTags", QueueUrl=jobs)["Tags"] == {"team": "shop"}
call("AddPermission", QueueUrl=jobs, Label="all", AWSAccountIds=["1" * 12], Actions=["*"])
call("RemovePermission", QueueUrl=jobs, Label="all")

colour = {"colour": {"DataType": "String", "StringValue": "red"}}
sent = call("SendMessage", QueueUrl=jobs, MessageBody="hello", MessageAttributes=colour)
assert sent["MD5OfMessageBody"] == hashlib.md5(b"hello").hexdigest()
[message] = receive(jobs, MessageAttributeNames=["All"])
assert (message["MessageId"], message["MessageAttributes"]) == (sent["MessageId"], colour)
call("DeleteMessage", QueueUrl=jobs, ReceiptHandle=message["ReceiptHandle"])

assert query("MessageId", Action="SendMessage", QueueUrl=jobs, MessageBody="a & b")
assert run("queue take jobs --ack") == "a & b"
run("queue put jobs <again>")
assert query("Body", Action="ReceiveMessage", QueueUrl=jobs) == "<again>"
call("PurgeQueue", QueueUrl=jobs)

arn = attribute(dead, "QueueArn")
policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
call("SetQueueAttributes", QueueUrl=jobs, Attributes={"RedrivePolicy": policy})
assert call("ListDeadLetterSourceQueues", QueueUrl=dead)["queueUrls"] == [jobs]
call("SendMessage", QueueUrl=jobs, MessageBody="poison")
handle = receive(jobs)[0]["ReceiptHandle"]
call("ChangeMessageVisibility", QueueUrl=jobs, ReceiptHandle=handle, VisibilityTimeout=0)
until(lambda: attribute(dead, "ApproximateNumberOfMessages") == "1")
task = call("StartMessageMoveTask", SourceArn=arn)["TaskHandle"]
until(lambda: call("ListMessageMoveTasks", SourceArn=arn)["Results"][0]["Status"] == "COMPLETED")
call("CancelMessageMoveTask", 400, TaskHandle=task)
assert receive(jobs)[0]["Body"] == "poison"

ordered = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
fifo = call("CreateQueue", QueueName="orders.fifo", Attributes=ordered)["QueueUrl"]
entries = [{"Id": str(n), "MessageBody": it, "MessageGroupId": "g"} for n, it in enumerate("aab")]
assert len(call("SendMessageBatch", QueueUrl=fifo, Entries=entries)["Successful"]) == 3
handles = [
    {"Id": it["Body"], "ReceiptHandle": it["ReceiptHandle"]}
    for it in receive(fifo, MaxNumberOfMessages=10)
]
assert [it["Id"] for it in handles] == ["a", "b"]
longer = [it | {"VisibilityTimeout": 600} for it in handles]
assert len(call("ChangeMessageVisibilityBatch", QueueUrl=fifo, Entries=longer)["Successful"]) == 2
assert len(call("DeleteMessageBatch", QueueUrl=fifo, Entries=handles)["Successful"]) == 2
call("DeleteQueue", QueueUrl=fifo)
