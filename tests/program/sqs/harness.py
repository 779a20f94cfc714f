"""A server with a data directory and one user, and boto3 as its client."""

import json
import os
import socket
import subprocess
import tempfile
import time
import unittest
import urllib.request

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

assert [name for _, name in socket.if_nameindex()] == ["lo"], "needs a namespace of its own"
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
os.environ.update(
    AWS_EC2_METADATA_DISABLED="true",
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
)
PROGRAM = os.environ["RINGWAY"]
ENDPOINT = "http://127.0.0.1:7311"
EVERYTHING = "--put * --take * --administer * --operate"


def until(condition):
    deadline = time.monotonic() + 120
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition was never met"
        time.sleep(0.05)
    return value


def fetch(url, body=None, headers=None):
    """Returns the status and the text of a response, or 0 without one."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers or {})) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as response:
        return response.status, response.read().decode()
    except OSError:
        return 0, ""


def client(key, endpoint=ENDPOINT, attempts=1, **more):
    config = Config(retries={"total_max_attempts": attempts}, parameter_validation=False)
    more.update(aws_access_key_id=key[0], aws_secret_access_key=key[1], config=config)
    return boto3.client("sqs", "eu-west-1", endpoint_url=endpoint, **more)


def arn(name):
    return f"arn:aws:sqs:eu-west-1:000000000000:{name}"


def redrive(name, count):
    return json.dumps({"deadLetterTargetArn": arn(name), "maxReceiveCount": count})


def bodies(messages):
    return [message["Body"] for message in messages]


def handles(messages):
    return [(message["Body"], message["ReceiptHandle"]) for message in messages]


class Case(unittest.TestCase):
    FLAGS = f"--data data --users users.toml --shards {min(2, len(os.sched_getaffinity(0)))}"

    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder, cls.key = folder.name, ("", "unused")
        cls.key = cls.add_user(f"owner {EVERYTHING}")
        cls.sqs = client(cls.key)
        cls.start()

    @classmethod
    def ringway(cls, words, given=b""):
        variables = {"RINGWAY_TOKEN": cls.key[1], "RINGWAY_CONNECT_TIMEOUT": "1m"}
        command = [PROGRAM, *words.split()]
        return subprocess.check_output(command, cwd=cls.folder, env=variables, input=given).decode()

    @classmethod
    def add_user(cls, words):
        lines = cls.ringway(f"token create --access-key --users users.toml {words}").split()
        return [line.split("=")[1] for line in lines]

    @classmethod
    def spawn(cls, *command, **more):
        process = subprocess.Popen(command, **more)
        cls.addClassCleanup(process.wait)
        cls.addClassCleanup(process.kill)
        return process

    @classmethod
    def serve(cls, flags):
        flags += "" if "--data" in flags else " --in-memory"
        return cls.spawn(PROGRAM, "serve", "--spin=0s", *flags.split(), cwd=cls.folder)

    @classmethod
    def start(cls):
        cls.server = cls.serve(cls.FLAGS)
        until(lambda: cls.server.poll() or fetch(f"{ENDPOINT}/readyz")[0] == 200)

    def kill(self):
        self.server.kill()
        self.assertEqual(self.server.wait(), -9, "the server had ended by itself")

    def crash(self):
        self.kill()
        self.start()

    def create(self, name, **attributes):
        if name.endswith(".fifo"):
            attributes.update(FifoQueue="true", ContentBasedDeduplication="true")
        texts = {key: str(it) for key, it in {"VisibilityTimeout": 900, **attributes}.items()}
        return self.sqs.create_queue(QueueName=name, Attributes=texts)["QueueUrl"]

    def send(self, queue, body, **more):
        return self.sqs.send_message(QueueUrl=queue, MessageBody=body, **more)

    def receive(self, queue, most=10, **more):
        more = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], **more}
        reply = self.sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=most, **more)
        return reply.get("Messages", [])

    def delete(self, queue, message):
        self.sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])

    def hide(self, queue, message, seconds):
        self.sqs.change_message_visibility(
            QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds
        )

    def attributes(self, queue):
        return self.sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["All"])["Attributes"]

    def counts(self, queue):
        """Returns how many messages are visible, in flight, and delayed."""
        found, ends = self.attributes(queue), ("", "NotVisible", "Delayed")
        return [int(found[f"ApproximateNumberOfMessages{end}"]) for end in ends]

    def task(self, name):
        return self.sqs.list_message_move_tasks(SourceArn=arn(name))["Results"][0]

    def refused(self, code, call, *arguments, **more):
        with self.assertRaises(ClientError) as caught:
            call(*arguments, **more)
        self.assertEqual(caught.exception.response["Error"]["Code"].split(".")[-1], code)
