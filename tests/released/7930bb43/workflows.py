"""Uses workflows as of commit 7930bb43: with the command line, the Python client and HTTP."""

import json
import shutil
from pathlib import Path

import ringway
from shell import PATIENCE, attempt, document, http, run, serve, start, until

ORDER = """
keep = "30d"
finished = "archive"

[charge]
queue = "steps"

[ship]
queue = "steps"
after = ["charge"]
timeout = "2d"
"""
APPROVAL = "[approved]\nsignal = true\n"
FAN = """
[list]
queue = "steps"

[items]
queue = "steps"
after = ["list"]
each = "list"
"""
CHOICE = """
[pick]
queue = "steps"
choose = true

[left]
queue = "steps"
after = ["pick"]
input = "pick"
delay = "10ms"

[right]
queue = "steps"
after = ["pick"]
"""

shutil.copy(Path(__file__).parent / "tasks.py", ".")
client = ringway.connect(serve()[0])
client.declare("steps", deliveries_max=1)
archive = client.declare("archive")
start("work steps -n 1 --python tasks:step")

# The command line.
Path("order.toml").write_text(ORDER)
Path("cycle.toml").write_text('[a]\nqueue = "q"\nafter = ["a"]\n')
assert document("flow define order.toml")["version"] == 1
assert attempt("flow define cycle.toml").returncode != 0
assert run("flow start order --id 4711 tea --wait") == "parcel for tea"
state = document("flow show 4711")
expected = {"workflow": "order", "id": "4711", "version": 1, "state": "done", "input": "tea"}
assert expected.items() <= state.items() and state["started_ms"] <= state["ended_ms"]
expected = {"name": "charge", "queue": "steps", "state": "done", "attempts": 1, "result": "tea"}
assert expected.items() <= state["steps"][0].items() and state["steps"][0]["since_ms"]
assert "ship" in run("flow show 4711")
assert [instance["id"] for instance in document("flow ls order")] == ["4711"]
(listed,) = [flow for flow in document("flow ls") if flow["workflow"] == "order"]
assert listed["counts"]["done"] == 1
(archived,) = archive.take(wait=20)
assert (archived.key, archived.payload) == (b"4711", b"parcel for tea")
assert {"ringway-workflow": b"order", "ringway-state": b"done"}.items() <= archived.headers.items()

run("queue put order.flow milk --id by-put")
until(lambda: "by-put" in run("flow ls order"))
assert client.flow("order").run("by-put").wait(PATIENCE).result == b"parcel for milk"

# The Python client. Its steps are done by hand, as docs/workflows.md describes.
manual = client.flow("manual")
assert manual.define('[only]\nqueue = "by-hand"\nretries = 1\npause = "10ms"\n') == 1
by_hand = client.declare("by-hand")
instance = manual.start(b"\xff\x00", id="m1")
assert instance.was_started and not manual.start(b"\xff\x00", id="m1").was_started
for _ in range(2):
    by_hand.take(wait=20)[0].reject()
failed = instance.wait(timeout=PATIENCE)
assert failed.state == "failed" and failed.steps[0].attempts == 2 and failed.steps[0].reason
assert [stuck.id for stuck in manual.runs(stuck=True)] == ["m1"]
assert "m1" in run("flow ls --stuck")
run("flow retry m1")
(message,) = by_hand.take(wait=20)
assert message.payload == b"\xff\x00"
back = client.open(message.headers["ringway-reply-to"].decode())
correlation = {"ringway-correlation": message.headers["ringway-correlation"]}
message.transfer(back, ringway.NewMessage(b"\xfe", headers=correlation))
assert instance.wait(timeout=PATIENCE).result == b"\xfe"
instance = manual.start("x")
by_hand.take(wait=20)[0].reply("replied")
assert instance.wait(timeout=PATIENCE).result == b"replied"


def outcome(name, definition, payload):
    client.flow(name).define(definition)
    return client.flow(name).start(payload).wait(timeout=PATIENCE)


assert len(json.loads(outcome("fan", FAN, "[1, 2, 3]").result)) == 3
steps = {step.name: step.state for step in outcome("choice", CHOICE, "left").steps}
assert steps == {"pick": "done", "left": "done", "right": "skipped"}, steps
assert outcome("parent", '[child]\nqueue = "order.flow"\n', "jam").result == b"parcel for jam"

approval = client.flow("approval")
approval.define(APPROVAL)
instances = [approval.start(id=f"a{number}") for number in range(6)]
instances[0].signal("approved", "yes")
instances[1].complete("approved", "yes")
instances[2].cancel()
run("flow signal a3 approved yes")
run("flow complete a4 approved yes")
run("flow cancel a5")
ends = [instance.wait(PATIENCE) for instance in instances]
assert [(end.state, end.result) for end in ends] == 2 * [
    *2 * [("done", b"yes")],
    ("cancelled", None),
]


# HTTP.
def ask(method, path, body=None):
    status, text = http(method, f"/v1/workflows{path}", body)
    assert 200 <= status < 300, (status, text)
    return json.loads(text or "null")


assert ask("PUT", "/web", APPROVAL.encode())["version"] == 1
assert ask("GET", "/web")["definition"] == APPROVAL
assert "web" in [flow["workflow"] for flow in ask("GET", "")]
assert ask("PUT", "/web/instances/w1", b"\xff")["started"]
assert not ask("PUT", "/web/instances/w1", b"\xff")["started"]
ask("PUT", "/web/instances/w2", b"")
random = ask("POST", "/web/instances", b"input")["id"]
ask("POST", "/web/instances/w1/signal/approved", b"yes")
ask("POST", "/web/instances/w2/complete/approved", b"by hand")
ask("DELETE", f"/web/instances/{random}")
expected = {"state": "done", "input_base64": "/w==", "result": "yes"}
assert expected.items() <= ask("GET", "/web/instances/w1").items()
assert ask("GET", f"/web/instances/{random}")["state"] == "cancelled"
assert ask("GET", "/web/instances?limit=2")["more"]
assert [found["id"] for found in ask("GET", "/web/instances?after=w1")["instances"]] == ["w2"]
assert ask("GET", "/web/instances?stuck=true")["instances"] == []
assert http("GET", "/v1/workflows/web/instances/none")[0] == 404
ask("PUT", "/manual/instances/w3", b"")
ask("POST", "/manual/instances/w3/retry/only", b"")
client.close()
