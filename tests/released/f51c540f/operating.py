"""Lists and postpones jobs, repairs a directory and splits a cluster as of commit f51c540f."""

import json
import os

from shell import attempt, http, run, serve, until

import ringway

address, server = serve("--data queues --driver epoll --stop-delay 0s --http-idle 1m")
assert 'ringway_driver_info{driver="epoll"' in http("GET", "/metrics")[1]
with ringway.connect(address) as client:
    api = client.declare("api", track="1h", key_batches=True)
    api.put(b"books", id="order-7", tenant="shop-3")
    assert "order-7" in run("job ls api --state waiting --tenant shop-3")
    (message,) = api.take()
    message.postpone(0.01)
    (message,) = api.take(wait=30)
    assert message.deliveries == 1
    message.reject()
    api.redrive()
    assert json.loads(http("GET", "/v1/jobs/api?id=order-7")[1])["state"] == "waiting"
server.terminate()
server.wait()
run("data repair queues --to repaired")
serve("--data repaired")
assert run("queue take api --ack") == "books"

hosts = dict(serve(f"--data host{n} --cluster-listen 127.0.0.1:0") for n in range(3))
first, *others = hosts
founder = json.loads(run(f"cluster init --json --address {first}"))["host"]
for host in others:
    run(f"cluster join {founder} --address {host}")
os.environ["RINGWAY_ADDRESS"] = ",".join(hosts)
run("queue declare jobs")
run("queue put jobs before")
until(lambda: attempt("cluster split 3 --replicas 3").returncode == 0)
assert until(lambda: attempt("queue take jobs --lease 1s").stdout).startswith(b"before")
