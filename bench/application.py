#!/usr/bin/env python3
"""Measures what a job costs when an application puts jobs singly and runs them with a worker.

The server runs on one CPU and the load on another. Both sides of a ratio are measured in each
round, since the speed of a shared host changes within seconds. Data goes to TMPDIR, which should be
on a real disk.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from fast_paths import cpu_ns, serving

BULLMQ = Path(__file__).resolve().parent / "bullmq"
MODULES = BULLMQ.parent.parent / "target/bullmq"
PATIENCE_SECONDS = 30


class Run(NamedTuple):
    """A load on a new server."""

    client: str
    """`go`, `rust` or `bullmq` for the application, `load` for `ringway load`, or `echo`."""
    flags: str = ""
    is_stored: bool = False
    shards: int = 1


class Result(NamedTuple):
    """The CPU times for a job, and the jobs a second."""

    server_us: float
    client_us: float
    rate: float


class Row(NamedTuple):
    """A target for the ratio of two CPU times. `figure` is a field of their results."""

    title: str
    figure: str
    measured: Run
    against: Run
    target: float


JOB, TRACKED_JOB = Run("go"), Run("go", "--tracked", is_stored=True)
SINGLE, STORED_SINGLE = Run("load"), Run("load", is_stored=True)
ROWS = {
    "go": Row(
        "Go client: a whole job, against a gathered put",
        "client_us",
        JOB,
        Run("go", "--puts-only"),
        3,
    ),
    "rust": Row("Rust client: a whole job, against Go's", "client_us", Run("rust"), JOB, 1),
    "memory": Row(
        "server: a job in memory, against a single operation", "server_us", JOB, SINGLE, 1
    ),
    "tracked": Row(
        "server: a stored and tracked job in 24 queues, against a single operation",
        "server_us",
        TRACKED_JOB,
        SINGLE,
        4,
    ),
    "queues": Row(
        "server: `load --queues 100 --uniform queues` with `--data`, against one queue",
        "server_us",
        STORED_SINGLE._replace(flags="--queues=100 --uniform=queues"),
        STORED_SINGLE,
        2,
    ),
    "tenants": Row(
        "server: that load with `--dedup job` and 100 random tenants, against one queue",
        "server_us",
        STORED_SINGLE._replace(
            flags="--queues=100 --uniform=queues,tenants --dedup=job --tenants=100"
        ),
        STORED_SINGLE,
        4,
    ),
    "batches": Row(
        "server: put, take and acknowledge in batches, against a bare echo of the same bytes",
        "server_us",
        Run("load", "--batch=256 --connections=8 --pipeline=4"),
        Run("echo"),
        1.15,
    ),
}
DURABILITIES = {"in memory": False, "synced before each reply": True}
Rounds = Callable[[Sequence[Run]], list[list[Result]]]


def main() -> None:
    """Prints a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--go", help="the program built from bench/go/application")
    parser.add_argument("--rust", help="the program ringway-application")
    table = parser.add_mutually_exclusive_group()
    table.add_argument("--only", nargs="+", choices=ROWS, default=list(ROWS))
    table.add_argument("--bullmq", action="store_true", help="compare with BullMQ on Redis")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--duration", type=seconds, default=3, help="seconds of each run")
    options = parser.parse_args()
    applications = {name: [path] for name in ("go", "rust") if (path := vars(options)[name])}
    commands = {"load": [options.program, "load", "--warmup=0s", "--json"], **applications}
    if options.rounds < 1 or options.duration <= 0:
        parser.error("--rounds and --duration must be above 0")
    if options.bullmq and not applications:
        parser.error("--bullmq needs --go or --rust")
    for program, *_ in commands.values():
        if not shutil.which(program):
            parser.error(f"{program} is no program: build it first")
    if options.rust:
        commands["echo"] = [options.rust, "--bare-echo"]
    if options.bullmq:
        commands["bullmq"] = bullmq_command()
    rounds = partial(measure_rounds, partial(measure, commands, options.duration), options.rounds)
    if options.bullmq:
        print_rates(list(applications), rounds)
    else:
        rows = [ROWS[name] for name in options.only]
        given = [it for it in rows if {it.measured.client, it.against.client} <= set(commands)]
        print_costs(given, rounds)


def print_costs(rows: list[Row], rounds: Rounds) -> None:
    """Prints the medians of the two CPU times of each row, and of their ratios."""
    print("| CPU time | measured | against | ratio (range) | target |\n|---|---|---|---|---|")
    for row in rows:
        sides = rounds([row.measured, row.against])
        measured, against = ([getattr(it, row.figure) for it in side] for side in sides)
        times = " | ".join(f"{statistics.median(it):.2f} us" for it in (measured, against))
        compared = ratio(measured, against, 2)
        print(f"| {row.title} | {times} | {compared} | <= {row.target:g} x |", flush=True)


def print_rates(applications: list[str], rounds: Rounds) -> None:
    """Prints the median jobs a second for each durability, and the ratios to those of BullMQ."""
    titles = [f"Ringway with {name.title()} | against BullMQ (range)" for name in applications]
    print(f"| jobs a second | BullMQ on Redis | {' | '.join(titles)} |")
    print("|---" * (2 + 2 * len(applications)) + "|")
    for durability, is_stored in DURABILITIES.items():
        sides = rounds([Run(name, is_stored=is_stored) for name in ("bullmq", *applications)])
        theirs, *ours = ([it.rate for it in side] for side in sides)
        cells = [f"{statistics.median(it):,.0f} | {ratio(it, theirs, 1)}" for it in ours]
        line = f"| {durability} | {statistics.median(theirs):,.0f} | {' | '.join(cells)} |"
        print(line, flush=True)


def ratio(measured: list[float], against: list[float], digits: int) -> str:
    """Returns the median of the ratios of the rounds, and their range."""
    ratios = [one / other for one, other in zip(measured, against, strict=True)]
    median, low, high = (f"{it(ratios):.{digits}f}" for it in (statistics.median, min, max))
    return f"{median} x ({low} to {high})"


def measure_rounds(
    measure_one: Callable[[Run], Result], rounds: int, runs: Sequence[Run]
) -> list[list[Result]]:
    """Returns the results of each run. Every other round has the reverse order."""
    results: dict[Run, list[Result]] = {run: [] for run in runs}
    for number in range(rounds):
        for run in reversed(runs) if number % 2 else runs:
            results[run].append(measure_one(run))
    return list(results.values())


def measure(commands: dict[str, list[str]], duration: float, run: Run) -> Result:
    """Runs a load once. `ringway load` reports no CPU time of its own."""
    if run.client == "echo":
        echoed = json.loads(subprocess.check_output([*commands["echo"], f"--duration={duration}s"]))
        return Result(echoed["cpu_ns"] / echoed["jobs"] / 1000, 0, echoed["jobs"] / duration)
    with tempfile.TemporaryDirectory() as folder:
        flags = [f"--data={folder}"] * run.is_stored
        server = (
            serving_redis(folder, run.is_stored)
            if run.client == "bullmq"
            else serving(commands["load"][0], run.shards, *flags)
        )
        with server as (address, pid):
            command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), *commands[run.client]]
            command += ["--address", address, "--duration", f"{duration:g}s", *run.flags.split()]
            variables = os.environ | {"NODE_PATH": str(MODULES / "node_modules")}
            before = cpu_ns(pid)
            done = subprocess.run(command, env=variables, capture_output=True, text=True)
            if done.returncode:
                raise SystemExit(f"{' '.join(command)} has failed:\n{done.stderr}")
            server_ns = cpu_ns(pid) - before
    report = json.loads(done.stdout)
    jobs = report["messages" if run.client == "load" else "jobs"]
    rate = jobs / report.get("seconds", duration)
    return Result(server_ns / jobs / 1000, report.get("cpu_ns", 0) / jobs / 1000, rate)


@contextmanager
def serving_redis(folder: str, is_stored: bool) -> Iterator[tuple[str, int]]:
    """Runs Redis on the server's CPU, and yields its address and process id."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["taskset", "-c", str(min(os.sched_getaffinity(0))), "redis-server"]
    command += ["--bind", "127.0.0.1", "--port", str(port), "--dir", folder, "--save", ""]
    command += ["--appendonly", "yes" if is_stored else "no", "--appendfsync", "always"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            end = time.monotonic() + PATIENCE_SECONDS
            while not accepts(port):
                if server.poll() is not None or time.monotonic() > end:
                    raise SystemExit(f"Redis has not started: try `{' '.join(command)}`")
                time.sleep(0.01)
            yield f"127.0.0.1:{port}", server.pid
        finally:
            server.kill()


def accepts(port: int) -> bool:
    """Returns true if a server listens on this port of loopback."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def bullmq_command() -> list[str]:
    """Returns the command of the application for BullMQ. Ends the script if a part is missing."""
    packages = {"node": "nodejs npm", "redis-server": "redis-server"}
    missing = [names for program, names in packages.items() if not shutil.which(program)]
    steps = [f"sudo apt-get install {' '.join(missing)}"] if missing else []
    wanted = json.loads((BULLMQ / "package.json").read_text())["dependencies"]
    if any(installed_version(name) != version for name, version in wanted.items()):
        steps.append(f"install -D -m 644 -t {MODULES} {BULLMQ / 'package.json'}")
        steps.append(f"npm install --prefix {MODULES}")
    if steps:
        raise SystemExit("\n    ".join(["To compare with BullMQ, first run:", *steps]))
    return ["node", str(BULLMQ / "application.js")]


def installed_version(module: str) -> str | None:
    """Returns the version of a module of Node, or None if it is missing."""
    path = MODULES / "node_modules" / module / "package.json"
    return json.loads(path.read_text())["version"] if path.exists() else None


def seconds(text: str) -> float:
    """Reads a duration such as `3` or `3s`."""
    return float(text.removesuffix("s"))


if __name__ == "__main__":
    main()
