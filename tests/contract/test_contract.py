"""Runs each case of cases.toml with each kind of worker: see README.md."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import tomli
from balancer import Balancer
from server import (
    PROGRAM,
    Server,
    freeze,
    until,
)

import ringway

HERE = Path(__file__).parent
CASES = tomli.loads((HERE / "cases.toml").read_text())
PEERS = {
    "rust": [os.environ["RUST_PEER"]],
    "go": [os.environ["GO_PEER"]],
    "python": [sys.executable, str(HERE / "peer.py")],
}
WORKERS = [*PEERS, "program"]
PATIENCE_SECONDS = 90
Step = dict[str, Any]


class Stage:
    """A server, and the programs of one case. Each method with a step has the name of its key."""

    def __init__(self, folder: Path, worker: str, producer: str, case: Step) -> None:
        self.folder, self.worker, self.producer, self.name = folder, worker, producer, "jobs"
        flags = ["--spin=0s", "--heartbeat=3s", "--drain=1s"]
        flags += [f"--data={folder / 'data'}"] * case.get("is_stored", False)
        self.server = Server(folder, *flags)
        self.address = self.server.address
        self.pools: dict[str, tuple[subprocess.Popen[bytes], Step]] = {}
        self.instances: dict[str, Any] = {}
        self.client = ringway.connect(self.server.address)
        if case.get("is_declared", True):
            self.client.declare(self.name, track=case.get("track", "1h"), backoff=0.05)

    @property
    def queue(self) -> ringway.Queue:
        return self.client.open(self.name)

    def close(self) -> None:
        for pool, _ in self.pools.values():
            pool.kill()
            pool.wait()
        self.client.close()
        self.server.stop()

    def launch(self, peer: str, step: Step) -> subprocess.Popen[bytes]:
        text = json.dumps({"queue": self.name} | step)
        variables = os.environ | {"RINGWAY_ADDRESS": self.address, "STEP": text}
        if peer != "program":
            return subprocess.Popen([*PEERS[peer], text], cwd=self.folder, env=variables)
        variables["PYTHONPATH"] = os.pathsep.join([str(HERE), os.environ.get("PYTHONPATH", "")])
        command = [PROGRAM, "work", self.name, f"-n={step['concurrency']}", "--python=peer:app"]
        command += [f"--drain={step['drain_ms']}ms", *["--move-sessions"] * step["moves"]]
        return subprocess.Popen(command, cwd=self.folder, env=variables)

    def wait_until(self, is_reached: Any, explain: Any) -> None:
        def look() -> object:
            for name, (pool, step) in self.pools.items():
                if step.get("restarts") and pool.poll() is not None:
                    self.pools[name] = self.launch(self.worker, step), step
            return is_reached()

        until(look, PATIENCE_SECONDS, lambda: str(explain()), pause=0.02)

    def lines(self, name: str) -> list[str]:
        with suppress(FileNotFoundError):
            return (self.folder / name).read_text().splitlines()
        return []

    def put(self, step: Step) -> None:
        call = {"task": "run", "args": [step["put"], step["does"]]} if "does" in step else {}
        assert self.launch(self.producer, {"args": []} | call | step).wait(PATIENCE_SECONDS) == 0

    def produce(self, step: Step) -> None:
        call = {"put": step["produce"], "task": "run", "args": [step["produce"], step["does"]]}
        self.pools[step["produce"]] = self.launch(self.producer, call | step), step
        # The server has the options before the call has returned: a restart would break into it.
        self.wait_until(lambda: step["produce"] in self.lines("declared"), lambda: "not declared")

    def call(self, step: Step) -> None:
        call = {"task": "run", "args": [step["call"], step["does"]]}
        self.pools[step["call"]] = self.launch(self.producer, call | step), step

    def flood(self, step: Step) -> None:
        self.pools[step["flood"]] = (
            self.launch(self.worker.replace("program", "python"), step),
            step,
        )

    def flooded(self, step: Step) -> None:
        producer, before = self.pools[step["flooded"]][0], len(self.lines("puts"))
        self.wait_until(lambda: producer.poll() or len(self.lines("puts")) > before + 20, str)
        assert producer.poll() is None

    def stored(self, _: Step) -> None:
        assert self.queue.stat()["ready"] == len(self.lines("puts"))

    def hang(self, step: Step) -> None:
        self.balancer = Balancer("127.0.0.1", [self.server.address], hanging=step["hang"])
        self.address = self.balancer.address

    def overtaken(self, _: Step) -> None:
        self.wait_until(lambda: self.balancer.overtaken is not None, str)
        assert self.balancer.overtaken

    def answer(self, step: Step) -> None:
        def answers() -> list[str]:
            return [line for line in self.lines("answers") if line.split()[0] == step["answer"]]

        self.wait_until(answers, self.queue.stat)
        [answer] = answers()
        assert step.get("has", "done") in answer

    def figures(self, step: Step) -> None:
        wanted = step["figures"].items()
        self.wait_until(lambda: self.queue.stat().items() >= wanted, self.queue.stat)

    def sleep(self, step: Step) -> None:
        time.sleep(step["sleep"])

    def deliveries_max(self, step: Step) -> None:
        def found() -> int | None:
            with suppress(ringway.NoSuchQueue):
                return self.queue.describe().options.deliveries_max
            return None

        self.wait_until(lambda: found() == step["deliveries_max"], found)

    def start(self, step: Step) -> None:
        usual = {"concurrency": 4, "version": 2, "drain_ms": PATIENCE_SECONDS * 1000}
        step = usual | {"moves": False} | step
        pool = self.launch(self.worker, step)
        self.pools[step["start"]] = pool, step
        if step.get("version") == 1:  # it must be there before the jobs that it cannot run
            pools = len(self.pools)
            self.wait_until(lambda: self.subscriptions() == pools, self.subscriptions)

    def rename(self, step: Step) -> None:
        peer = "python" if self.worker in ("python", "go") else "rust"
        assert self.launch(peer, step).wait(PATIENCE_SECONDS) == 0
        self.name = step["rename"]

    def job(self, step: Step) -> None:
        job = self.queue.job(step["job"])
        self.wait_until(lambda: job.state() == step["state"], job.details)
        info = job.details()
        assert info.attempts == step.get("attempts", info.attempts), info
        assert "result" not in step or json.loads(info.result) == step["result"]
        assert "error" not in step or step["error"] in info.errors[-1].error

    def runs(self, step: Step) -> None:
        self.wait_until(lambda: len(self.lines("runs")) >= len(step["runs"]), self.queue.stat)
        assert self.lines("runs") == step["runs"]

    def alarm(self, step: Step) -> None:
        def alarms() -> list[str]:
            return [line for line in self.lines("alarms") if line.split()[0] == step["alarm"]]

        self.wait_until(alarms, self.queue.job(step["alarm"]).details)
        [alarm] = alarms()
        assert step["error"] in alarm

    def open(self, _: Step) -> None:
        (self.folder / "open").touch()

    def cancel(self, step: Step) -> None:
        self.queue.job(step["cancel"]).cancel()

    def schedule(self, step: Step) -> None:
        payload = json.dumps({"task": step["task"], "args": step["args"]})
        self.queue.set_schedule(step["schedule"], payload, cron="0 0 29 2 *")
        self.queue.run_schedule(step["schedule"])

    def flow(self, step: Step) -> None:
        lines = f'queue = "{self.name}"', f"retries = {step['retries']}", 'pause = "50ms"'
        (flow := self.client.flow("flow")).define("\n".join(["[only]", *lines]))
        call = {"task": "run", "args": [step["flow"], step["does"]]}
        self.instances[step["flow"]] = flow.start(json.dumps(call))

    def instance(self, step: Step) -> None:
        instance = self.instances[step["instance"]]
        self.wait_until(lambda: instance.state().state != "running", instance.state)
        assert instance.state().state == step["state"]
        assert self.lines("runs").count(step["instance"]) <= step["runs_max"]

    def signal(self, step: Step) -> None:
        pool, _ = self.pools[step["to"]]
        if step["signal"] == "STOP":
            freeze(pool.pid)
        else:
            pool.send_signal(signal.Signals["SIG" + step["signal"]])
        if step["signal"] == "KILL":
            pool.wait()

    def ends(self, step: Step) -> None:
        assert self.pools[step["ends"]][0].wait(PATIENCE_SECONDS) == 0

    def restart(self, step: Step) -> None:
        self.server.restart(signal.Signals["SIG" + step["restart"]])
        if any("start" in step for _, step in self.pools.values()):
            self.wait_until(self.subscriptions, lambda: "no pool has subscribed again")

    def subscriptions(self) -> int:
        with suppress(ringway.RingwayError):
            return self.queue.stat()["subscriptions"]
        return 0


@pytest.fixture
def stage(tmp_path: Path, case: str, worker: str) -> Iterator[Stage]:
    others = [peer for peer in PEERS if peer != worker.replace("program", "python")]
    producer = others[(list(CASES).index(case) + (worker == "program")) % len(others)]
    stage = Stage(tmp_path, worker, producer, CASES[case])
    yield stage
    stage.close()


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("case", CASES)
def test_contract(stage: Stage, case: str) -> None:
    for step in CASES[case]["steps"]:
        print(step)
        getattr(stage, next(iter(step)))(step)
