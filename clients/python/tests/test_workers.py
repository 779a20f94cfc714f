"""Calls of a worker pool, with the code of docs/workers.md."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

import pytest
from server import MANUAL, PROGRAM, until
from test_page import examples

import ringway
from ringway.worker.program import Program

PAGE = MANUAL / "docs" / "workers.md"


@contextmanager
def working(address: str, queue: str, folder: Path, code: str, *flags: str) -> Iterator[None]:
    """Runs a pool with this module."""
    (folder / "tasks.py").write_text(code)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    command = [PROGRAM, "work", queue, "--address", address, "-n", "2", *flags]
    with subprocess.Popen(command, cwd=folder, env=os.environ | {"PATH": path}) as pool:
        try:
            yield
        finally:
            pool.terminate()


def test_the_examples_of_the_page(
    address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tasks = examples(PAGE, "python tasks")
    with working(address, "pictures", tmp_path, tasks, "--python", "tasks:thumbnail"):
        code = examples(PAGE).replace("127.0.0.1:7311", address)
        exec(compile(code, str(PAGE), "exec"), {})
    printed = capsys.readouterr().out.splitlines()
    wanted = ["b'DOG'", "progress b'half of it'", "result b'BIRD'", "b'WHO?'", "b'WHERE?'"]
    assert printed == wanted


def test_results_errors_and_timeouts(address: str, name: str, tmp_path: Path) -> None:
    code = """
import time
def handle(job):
    if job.payload == b"wrong":
        raise KeyError("no such user")
    if job.payload == b"slow":
        time.sleep(30)
    return {b"bytes": b"\\xff\\x00", b"long": b"x" * 200_000, b"nothing": None}[job.payload]
"""
    flags = ("--deliveries-max", "2", "--drain", "0s", "--python", "tasks:handle")
    with ringway.connect(address) as client, working(address, name, tmp_path, code, *flags):
        jobs = client.declare(name)
        assert jobs.call(b"bytes").result() == b"\xff\x00"
        assert jobs.call(b"long").result() == b"x" * 200_000
        assert jobs.call(b"nothing").result() == b""
        with pytest.raises(ringway.JobFailed, match="no such user"):
            jobs.call("wrong").result()
        with pytest.raises(ringway.DeadlineExceeded):
            jobs.call("slow", timeout=0.5).result()
        assert jobs.call(b"nothing").result() == b"", "the other worker is free"


def test_a_function_of_an_installed_package(address: str, name: str, tmp_path: Path) -> None:
    pool = working(address, name, tmp_path, "", "--python", "builtins:repr")
    with ringway.connect(address) as client, pool:
        assert b"Job" in client.declare(name).call(b"", timeout=30).result()


def test_a_module_that_ignores_its_children(address: str, name: str, tmp_path: Path) -> None:
    code = """
import os, signal
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
def handle(job):
    if job.payload == b"crash":
        os._exit(42)
    return signal.getsignal(signal.SIGCHLD).name
"""
    flags = ("--deliveries-max", "1", "--python", "tasks:handle")
    with ringway.connect(address) as client, working(address, name, tmp_path, code, *flags):
        jobs = client.declare(name)
        with pytest.raises(ringway.JobFailed, match="42"):
            jobs.call(b"crash", timeout=30).result()
        assert jobs.call(b"", timeout=30).result() == b"SIG_IGN"


def test_threads_of_a_module_do_not_hide_its_error(
    address: str, name: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    code = """
import threading, time
threading.Thread(target=time.sleep, args=[50]).start()
raise ValueError("no database")
"""
    pieces: list[str] = []

    def said() -> str:
        pieces.append(capfd.readouterr().err)
        return "".join(pieces)

    with working(address, name, tmp_path, code, "--python", "tasks:handle"):
        until(lambda: "ValueError: no database" in said(), 40, said, pause=0.05)


def test_files_near_the_interpreter_are_reloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian's Python has the prefix /usr, and containers have their programs in /usr/src."""
    module = ModuleType("tasks")
    module.__file__ = os.path.join(sys.prefix, "src", "app", "tasks.py")
    monkeypatch.setitem(sys.modules, "tasks", module)
    files = Program("tasks:handle").files()
    assert module.__file__ in files
    assert not {subprocess.__file__, pytest.__file__, ringway.__file__} & set(files)


def test_the_package_loads_the_client_only_when_it_is_used() -> None:
    code = """
import sys, ringway
assert "ringway.network.engine" not in sys.modules
assert issubclass(ringway.Client, object) and "ringway.network.engine" in sys.modules
assert set(dir(ringway)) == set(ringway.__all__)
for name in ringway.__all__: getattr(ringway, name)
"""
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("end", ["deadline", "drain"])
def test_a_function_cleans_up_when_its_time_is_over(
    address: str, name: str, tmp_path: Path, end: str
) -> None:
    # It reports through a socket, since a busy disk could delay a file for too long.
    code = """
import socket, time
notes = socket.socket(type=socket.SOCK_DGRAM)
def handle(job):
    test = "127.0.0.1", int(job.payload)
    try:
        notes.sendto(b"begun", test)
        time.sleep(300)
    finally:
        notes.sendto(b"told", test)
"""
    limit = ("--deadline", "3s") if end == "deadline" else ("--drain", "0s")
    flags = ("--deliveries-max", "1", *limit, "--python", "tasks:handle")
    with ringway.connect(address) as client, socket.socket(type=socket.SOCK_DGRAM) as notes:
        notes.bind(("127.0.0.1", 0))
        notes.settimeout(90)
        with working(address, name, tmp_path, code, *flags):
            call = client.declare(name).call(str(notes.getsockname()[1]), timeout=120)
            assert notes.recv(9) == b"begun"
            if end == "deadline":
                notes.recv(9, socket.MSG_PEEK)
        assert notes.recv(9) == b"told"
        with pytest.raises(ringway.JobFailed, match=r"took longer|has ended before the job"):
            call.result()


def test_the_time_limit_of_a_task_holds_for_a_job_without_one(
    address: str, name: str, tmp_path: Path
) -> None:
    code = f"""
import ringway, time
app = ringway.Tasks({name!r})
app.task(name="slow", timeout=0.2, retries=0)(lambda: time.sleep(300))
"""
    pool = working(address, name, tmp_path, code, "--python", "tasks:app")
    with ringway.connect(address) as client, pool:
        call = client.declare(name).call('{"task": "slow"}', timeout=120)
        with pytest.raises(ringway.JobFailed, match="took longer"):
            call.result()
