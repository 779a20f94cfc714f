"""Reads the metrics that commit b103ce0b added; `metrics.txt` has their names, types and labels."""

import re
import socket
import ssl
from http.client import HTTPSConnection
from pathlib import Path

from shell import PATIENCE, http, run, serve, start, until

serve("--data queues --cluster-listen 127.0.0.1:0")
run("cluster init")
run("queue declare jobs")
run("queue group create jobs audit")
Path("order.toml").write_text("[approved]\nsignal = true\n")
run("flow define order.toml")
start("work jobs -n 1 -- cat")
until(lambda: "ringway_pool_jobs_total{" in http("GET", "/metrics")[1])
text = http("GET", "/metrics")[1]

run("cert dev keys")
with socket.create_server(("127.0.0.1", 0)) as collector:
    spans = f"--otlp http://127.0.0.1:{collector.getsockname()[1]}"
    address, _ = serve(f"--cert keys/server.pem --key keys/server-key.pem {spans}")
    trusted = ssl.create_default_context(cafile="keys/ca.pem")
    connection = HTTPSConnection(address, timeout=PATIENCE, context=trusted)
    connection.request("GET", "/metrics")
    text += connection.getresponse().read().decode()

for line in Path(__file__).with_name("metrics.txt").read_text().splitlines():
    name, kind, *labels = line.split()
    assert f"# TYPE {name} {kind}\n" in text and f"# HELP {name} " in text, line
    series = f"{name}_bucket" if kind == "histogram" else name
    sample = re.search(rf"^{series}[{{ ].*", text, re.MULTILINE)
    assert sample and set(labels) <= set(re.findall(r'(\w+)="', sample[0])), line
