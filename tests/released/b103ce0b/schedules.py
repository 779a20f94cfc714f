"""Uses the schedules of commit b103ce0b on the command line, over HTTP and in Python."""

import json

import ringway
from shell import document, http, run, serve

RARELY = "0 3 29 2 *"

address, _ = serve()
run("queue declare reports")
run("schedule set leap --zone Europe/Berlin --queue reports sales --skip-missed --cron", RARELY)
run("schedule run leap")
assert run("queue take reports --ack") == "sales"
run("schedule pause leap")
[listed] = document("schedule ls")
assert (listed["queue"], listed["paused"], listed["rule"]["cron"]) == ("reports", True, RARELY)
assert listed["last"]["id"].startswith("leap-")
run("schedule resume leap")
run("schedule rm leap")

rule = json.dumps({"cron": RARELY, "payload": "stock", "overlap": True}).encode()
assert json.loads(http("PUT", "/v1/schedules/reports?name=leap", rule)[1])["next_ms"] > 0
for action in ("run", "pause", "resume"):
    assert http("POST", f"/v1/schedules/reports/{action}?name=leap")[0] == 200
assert run("queue take reports --ack") == "stock"
assert http("DELETE", "/v1/schedules/reports?name=leap")[0] == 200
assert json.loads(http("GET", "/v1/schedules")[1])["schedules"] == []

with ringway.connect(address) as client:
    ticks = client.declare("ticks")
    ticks.set_schedule("often", b"tick", cron="* * * * * *", zone="Europe/Berlin")
    [message] = ticks.take(1, wait=20)
    assert message.payload == b"tick" and str(message.id).startswith("often-")
    assert ticks.pause_schedule("often").paused and not ticks.resume_schedule("often").paused
    assert [it.name for it in client.schedules()] == ["often"]
    ticks.remove_schedule("often")
    assert not ticks.schedules()
