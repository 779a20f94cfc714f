"""Functions of all kinds, their errors and their data, in real pools."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from pools import MEET, PACKAGE, Mode, Pool, both_modes, pool_fixture  # noqa: F401
from server import MANUAL
from test_page import examples

import ringway

KINDS = """
import asyncio, functools, socket, sys, time, types

async def plain(job):
    await asyncio.to_thread(time.sleep, 0.01)
    await asyncio.get_running_loop().getaddrinfo("localhost", 80)
    return "ok"

class Callable:
    async def __call__(self, job):
        return await plain(job)

class Awaitable:
    def __await__(self):
        return plain(None).__await__()

async def nested(job):
    return plain(job)

@types.coroutine
def legacy(job):
    yield
    return "ok"

def generator(job):
    yield "ok"

async def async_generator(job):
    yield "ok"

async def cancelled(job):
    asyncio.current_task().cancel()
    await asyncio.sleep(30)

def interrupted(job):
    raise KeyboardInterrupt("by the job")

async def closes(job):
    await asyncio.sleep(0)
    sys.exit("no licence")

decorated = lambda job: plain(job)
partial, instance, awaitable = functools.partial(plain), Callable(), lambda job: Awaitable()
runs = lambda job: asyncio.run(plain(job))
number, leaves = lambda job: 7, lambda job: sys.exit("no such customer")

def handle(job):
    return globals()[job.payload.decode()](job)
"""


@both_modes
def test_kinds_of_functions_and_errors(pool: Pool, mode: Mode) -> None:
    pool.start(KINDS, *mode)
    for kind in ["decorated", "runs", "partial", "instance", "awaitable", "nested", "legacy"]:
        assert pool.ask(kind) == b"ok", kind
    for kind, error in {
        "generator": "is a generator",
        "async_generator": "is a generator",
        "number": "returned a int",
        "cancelled": "CancelledError",
        "interrupted": "KeyboardInterrupt: by the job",
        "leaves": "SystemExit: no such customer",
        "closes": "SystemExit: no licence",
    }.items():
        assert error in pool.error(kind)
        assert pool.ask("plain") == b"ok"
    assert "--fresh" not in pool.log()


def test_each_worker_has_a_loop_that_runs_between_jobs(pool: Pool) -> None:
    code = """
import asyncio
tasks = []
async def background():
    try:
        while not os.path.exists("go"):
            await asyncio.sleep(0.01)
        open("notes", "a").write("ran ")
        await asyncio.sleep(1000)
    finally:
        open("notes", "a").write("cancelled ")
async def handle(job):
    await asyncio.to_thread(meet, job)
    tasks.append(asyncio.create_task(background()))
"""
    pool.start(MEET + code, workers=3)
    pool.ask_each(3)
    (pool.folder / "go").touch()
    pool.wait(lambda: pool.read("notes") == "ran " * 3)
    pool.stop()
    assert pool.read("notes").count("cancelled") == 3


def test_the_loop_of_the_import_is_used(pool: Pool) -> None:
    code = """
import asyncio
loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
async def handle(job):
    return str(asyncio.get_running_loop() is loop)
"""
    pool.start(code)
    assert pool.ask() == b"True"
    assert "an event loop" in pool.log()


@both_modes
def test_the_surroundings_of_a_function(pool: Pool, mode: Mode) -> None:
    code = """
import argparse, os, socket, sys, time
argparse.ArgumentParser().parse_args()
socket.setdefaulttimeout(0.01)
def handle(job):
    os.chdir("/")
    import neighbour
    return f"{os.getpid()} {sys.stdin.read()!r} {neighbour.name}"
"""
    (pool.folder / "neighbour.py").write_text("name = 'near'")
    pool.start(code, *mode, PYTHONSAFEPATH="1")
    first = pool.ask()
    assert first.endswith(b" '' near")
    assert pool.queue.call(b"", timeout=40).result() == first


@both_modes
def test_printed_lines_reach_the_log_at_once(pool: Pool, mode: Mode) -> None:
    code = """
import ctypes, time
print("imported")
def handle(job):
    if job.payload:
        return print("unfinished", end="")
    print("gr\\xfc\\xdf \\udcff")
    ctypes.CDLL(None).puts(b"native")
    time.sleep(1000)
"""
    pool.start(code, *mode, LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0")
    pool.ask("short")
    pool.wait(lambda: "unfinished" in pool.log())
    pool.queue.put(b"")
    pool.wait(lambda: "grüß \\udcff\n" in pool.log() and "native\n" in pool.log())
    assert pool.log().count("imported") == 1


def test_progress_of_threads_and_forked_children(pool: Pool) -> None:
    code = """
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
def handle(job):
    child = multiprocessing.get_context("fork").Process(target=job.progress, args=["child"])
    child.start()
    child.join()
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(job.progress, [letter * 30_000 for letter in "\\xe4\\xf6\\xfc\\xdf"]))
    return "done"
"""
    pool.start(code)
    first, *parts, last = [part.payload.decode() for part in pool.queue.call(b"", timeout=40)]
    assert (first, last) == ("child", "done")
    assert sorted(parts) == sorted(letter * 30_000 for letter in "äöüß")


def converse(folder: Path, code: str, *jobs: dict[str, Any]) -> list[Any]:
    """The lines with which a worker answers these jobs."""
    (folder / "tasks.py").write_text(code)
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    variables = {"RINGWAY_PROGRAM_FILES": str(folder / "files")}
    with ours, theirs:
        for number, job in enumerate(jobs):
            ours.send(json.dumps({"job": number, "payload": ""} | job).encode() + b"\n")
        ours.shutdown(socket.SHUT_WR)
        command = [sys.executable, "-m", "ringway.worker", "--fresh", "tasks:handle"]
        environment = os.environ | {"PYTHONPATH": PACKAGE} | variables
        subprocess.run(command, stdin=theirs.fileno(), cwd=folder, env=environment, check=True)
        theirs.close()
        ready, *lines = map(json.loads, iter(lambda: ours.recv(1 << 18), b""))
    assert ready == {"ready": True}
    return lines


def test_failures_say_when_to_retry_and_where_they_happened(tmp_path: Path) -> None:
    code = """
from ringway import Reject, Retry
async def handle(job):
    raise eval(job.payload)
"""
    errors = ["Reject('bad: very')", "Retry('busy', delay=1.5)", "Retry()", "OSError('\\udcff')"]
    lines = converse(tmp_path, code, *({"payload": error} for error in errors))
    assert [(line["error"], line.get("retry")) for line in lines] == [
        ("bad: very", False),
        ("busy", 1.5),
        ("Retry", None),
        ("OSError: \\udcff", None),
    ]
    for line in lines:
        [frame] = [it for it in line["traceback"].splitlines() if it.startswith("  File")]
        assert frame.endswith('tasks.py", line 4, in handle')


@pytest.mark.parametrize("delay", [-1, float("nan"), float("inf")])
def test_a_delay_is_a_number_of_seconds(delay: float) -> None:
    with pytest.raises(ValueError, match="delay is"):
        ringway.Retry("busy", delay=delay)


@pytest.mark.parametrize("delay", [90, "90s", timedelta(minutes=1.5)])
def test_a_delay_is_a_time_as_in_the_client(delay: float | str | timedelta) -> None:
    assert ringway.Retry("busy", delay=delay).delay == 90


def test_bytes_that_are_no_text(tmp_path: Path) -> None:
    code = """
import os, pickle
def handle(job):
    job.progress(job.key + job.headers["a"] + job.headers["b"])
    return os.fsdecode(pickle.loads(pickle.dumps(job)).key)
"""
    job = {"key": "\ufffd", "key_base64": "/w==", "headers": {"a": "\ufffd", "b": "b"}}
    job["headers_base64"] = {"a": "/g=="}
    result = {"job": 0, "payload_base64": "/w=="}
    assert converse(tmp_path, code, job) == [{"job": 0, "progress_base64": "//5i"}, result]


def test_the_example_of_the_page(pool: Pool) -> None:
    pool.start(examples(MANUAL / "docs" / "python-workers.md", "python tasks"))
    assert pool.ask('{"width": 3}') == b"9"
    assert "the job is not JSON" in pool.error("{")
