"""Tests that the scripts in scripts/k6 pass and fail for the right reasons. Run it with `make k6`.

No case depends on the speed of the host. A run is repeated only if it could not test its case.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent / "scripts/k6"
PATIENCE_S = 300
THRESHOLDS_FAILED = 99  # An exit status of k6.
TOKEN = "the-token-of-this-test"
# There are more connections than messages, so that slow replies drop no iteration.
LENIENT = {"RATE": "2", "DURATION": "3s", "VUS": "10", "P99_MS": "120000", "TIMEOUT_MS": "120000"}


class Run(ExitStack):
    """A server and a run of k6. Both are killed at the end of the `with` block."""

    def start(self, protocol, **variables):
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.log = self.enter_context((self.folder / "log").open("a"))
        self.push(self.print_log_after_error)
        serve = "serve --in-memory --listen 127.0.0.1:0 --shards 1"
        serve += " --port-file port"
        slow = "--greeting-timeout 1m --frame-timeout 1m --heartbeat 1m"
        self.server = self.spawn([sys.argv[1], *serve.split(), *slow.split()])
        port = self.folder / "port"
        wait_until(lambda: self.server.poll() is not None or (port.exists() and port.read_text()))
        self.address = port.read_text().strip()
        k6 = "k6 run --no-usage-report --address= --quiet --summary-export summary.json"
        variables = LENIENT | variables | {"RINGWAY_ADDRESS": self.address}
        self.k6 = self.spawn([*k6.split(), SCRIPTS / f"{protocol}.js"], **variables)

    def spawn(self, command, **variables):
        # The user's settings of Ringway, k6 and proxies must not apply.
        plain = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "RINGWAY_TOKEN": TOKEN}
        child = subprocess.Popen(
            command, cwd=self.folder, env=plain | variables, stdout=self.log, stderr=self.log
        )
        self.enter_context(child)
        self.callback(child.kill)
        return child

    def print_log_after_error(self, error, *_):
        if error:
            print((self.folder / "log").read_text(), file=sys.stderr)

    def get(self, path):
        with closing(HTTPConnection(self.address, timeout=PATIENCE_S)) as connection:
            connection.request("GET", path, headers={"authorization": f"Bearer {TOKEN}"})
            return json.load(connection.getresponse())

    def has_put(self):
        names = [it["queue"] for it in self.get("/v1/queues?limit=1000")["queues"]]
        first = [self.get(f"/v1/queues/{name}") for name in names if name.endswith("-0")]
        return any("figures" in it and it["figures"]["puts"] for it in first)

    def failed_metrics(self):
        """Waits for the end of k6, and returns the metrics that have failed a threshold."""
        self.k6.wait(PATIENCE_S)
        metrics = json.loads((self.folder / "summary.json").read_text())["metrics"]
        return {name for name, it in metrics.items() if any(it.get("thresholds", {}).values())}


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"the wait took more than {PATIENCE_S} s"
        time.sleep(0.1)


def latencies(protocol):
    return {f"{protocol}_req_duration{{name:{name}}}" for name in ("put", "take", "ack")}


def check(protocol, expected, **variables):
    """Checks that a run with a healthy server fails exactly the expected metrics."""
    for attempts_left in reversed(range(10)):
        with Run() as run:
            run.start(protocol, **variables)
            failed = run.failed_metrics()
            missed_rate = failed & {"finished", "dropped_iterations"}
            if missed_rate and "errors" not in failed and attempts_left:
                continue  # With these limits, only a stall of k6 itself misses the rate.
            assert failed == expected, failed
            assert run.k6.returncode == (THRESHOLDS_FAILED if expected else 0)
            assert run.get("/v1/queues")["queues"] == []
            return


def a_healthy_run_passes(protocol):
    check(protocol, set())


def an_impossible_limit_fails(protocol):
    check(protocol, latencies(protocol), P99_MS="0.000001")


def a_wrong_token_fails(protocol):
    with Run() as run:
        run.start(protocol, RINGWAY_TOKEN="wrong")
        assert run.failed_metrics() == latencies(protocol) | {"finished"}
        assert run.k6.returncode > 0


def a_frozen_server_fails(protocol):
    for timeout_ms in ("1000", "5000", "20000", "100000"):
        with Run() as run:
            # Only an error ends this run, so the signal cannot come too late.
            run.start(protocol, DURATION="1h", TIMEOUT_MS=timeout_ms)
            wait_until(lambda: run.k6.poll() is not None or run.has_put())
            if run.k6.returncode is not None:
                continue  # The host was too busy for this timeout.
            run.server.send_signal(signal.SIGSTOP)
            assert run.failed_metrics() >= {"errors", "finished"}
            assert run.k6.returncode > 0
            return
    raise AssertionError(f"{protocol}.js always ended before the server was frozen")


def run_cases(protocol):
    failing = [an_impossible_limit_fails, a_wrong_token_fails, a_frozen_server_fails]
    for case in [a_healthy_run_passes, *failing]:
        case(protocol)
        print(f"k6: {protocol}.js: {case.__name__.replace('_', ' ')}", flush=True)


if __name__ == "__main__":
    with ThreadPoolExecutor() as pool:
        list(pool.map(run_cases, ["http", "grpc"]))
