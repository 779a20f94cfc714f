"""A worker program of commit 7930bb43, which reads and writes lines of JSON."""

import json
import sys


def say(**fields):
    print(json.dumps(fields), flush=True)


for line in sys.stdin:
    job = json.loads(line)
    print("working on", job["job"], file=sys.stderr)
    if "payload_base64" in job:
        say(job=job["job"], payload_base64=job["payload_base64"])
    elif job["payload"] == "fail":
        say(job=job["job"], error="no such customer")
    elif job["payload"] == "nothing":
        say(job=job["job"])
    elif job["payload"] == "no number":
        say(payload="for the current job")
    elif job["payload"] == "describe":
        facts = [job["key"], job["headers"]["colour"], job["deliveries"], job["sequence"].isdigit()]
        say(job=job["job"], payload=json.dumps(facts))
    else:
        say(job=job["job"], progress="half of it")
        say(job=job["job"], payload=job["payload"].upper())
