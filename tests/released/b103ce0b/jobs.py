"""Uses the job control of commit b103ce0b on the command line, over HTTP and in Python."""

import json

import ringway
from shell import attempt, document, http, raised, run, serve

address, _ = serve()
run("queue declare api --rate 1000/s --concurrency 20 --tenant-concurrency 2 --track 1d")
run("queue alter api --tenant-rate 500/s")
run("queue put api books --tenant shop-3 --id order-7 --delay 1h")
shown = document("job show api order-7")
assert (shown["state"], shown["tenant"], shown["attempts"]) == ("scheduled", "shop-3", 0)
run("job retry api order-7")
assert run("queue take api --ack --wait 20s") == "books"
assert document("job wait api order-7")["state"] == "done"
run("job delete api order-7")
assert attempt("job show api order-7").returncode == 1
run("queue put api ink --id order-8")
assert document("job cancel api order-8")["state"] == "cancelled"

controls = json.loads(http("POST", "/v1/controls/api", b'{"concurrency": 5}')[1])
assert controls.items() >= {"rate": "1000/s", "concurrency": 5, "track_ms": 86400000}.items()
placed = json.loads(http("POST", "/v1/queues/api/messages?ids=true", b"pens")[1])
assert placed["duplicates"] == [False]
query = f"?id={placed['ids'][0]}"
assert json.loads(http("GET", f"/v1/jobs/api{query}")[1])["state"] == "waiting"
assert json.loads(http("POST", f"/v1/jobs/api/cancel{query}")[1])["state"] == "cancelled"
assert http("POST", f"/v1/jobs/api/retry{query}")[0] == 409
assert http("DELETE", f"/v1/jobs/api{query}")[0] == 200
assert http("GET", f"/v1/jobs/api{query}")[0] == 404
assert json.loads(http("GET", "/v1/watch/api")[1])["limited"]

with ringway.connect(address) as client:
    parcels = client.declare("parcels", tenant_concurrency=1, track="1d")
    for name, tenant in [("a1", "a"), ("a2", "a"), ("b1", "b")]:
        assert not parcels.put(b"parcel", id=name, tenant=tenant).duplicate
    assert parcels.put(b"again", id="a1", keep_earlier=True).duplicate
    taken = list(parcels.take(10))
    assert sorted((it.id, it.tenant) for it in taken) == [("a1", "a"), ("b1", "b")]
    assert parcels.job("a2").cancel() == "cancelled"
    for message in taken:
        message.reply(b"sent")
    assert parcels.job("a1").result(timeout=60) == b"sent"
    assert parcels.job("b1").details().attempts == 1
    raised(ringway.JobCancelled, parcels.job("a2").result)
    raised(ringway.NoSuchJob, parcels.job("c1").state)
