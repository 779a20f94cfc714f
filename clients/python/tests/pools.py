"""A real pool as a process, with a module that the test writes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from server import PROGRAM, until

import ringway

PATIENCE = 40
"""Seconds that a test waits for a condition."""
PACKAGE = str(Path(ringway.__file__).parents[1])
both_modes = pytest.mark.parametrize("mode", [(), ("--fresh",)], ids=["fork", "fresh"])
Mode = tuple[str, ...]


class Pool:
    """Runs a function in a folder, on a queue whose jobs get one attempt unless it has retries."""

    def __init__(
        self,
        client: ringway.Client,
        address: str,
        name: str,
        folder: Path,
        function: str = "tasks:handle",
        has_retries: bool = False,
    ) -> None:
        self.folder = folder
        self.queue = client.declare(name) if has_retries else client.declare(name, deliveries_max=1)
        self._command = [PROGRAM, "work", name, "--address", address, "--python", function]
        self._log = folder / "pool.log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, code: str | None, *flags: str, workers: int = 1, **variables: str) -> None:
        """Starts the pool in its folder, or in that of the variable ``PWD``."""
        if code is not None:
            (self.folder / "tasks.py").write_text(code)
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        inherited = {name: it for name, it in os.environ.items() if not name.startswith("PYTHON")}
        own = {"PATH": path, "PWD": str(self.folder), "PYTHONPATH": PACKAGE, "RUST_LOG": "info"}
        environment = inherited | own | variables
        command = [*self._command, "-n", str(workers), *flags]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                command, cwd=environment["PWD"], env=environment, stdout=log, stderr=log
            )

    def ask(self, payload: bytes | str = b"", **options: Any) -> bytes:
        """The result of a job."""
        return self.queue.call(payload, timeout=PATIENCE, **options).result()

    def error(self, payload: bytes | str = b"") -> str:
        """The error of a job."""
        with pytest.raises(ringway.JobFailed) as failed:
            self.ask(payload)
        return str(failed.value)

    def refusals(self, *payloads: str) -> list[str]:
        """The errors of jobs that no pool can run. Each waits 5 s for another pool, once."""
        once, errors = {"ringway-attempts": "1"}, []
        for call in [self.queue.call(it, headers=once, timeout=PATIENCE) for it in payloads]:
            with pytest.raises(ringway.JobFailed) as failed:
                call.result()
            errors.append(str(failed.value))
        return errors

    def ask_each(self, workers: int) -> list[bytes]:
        """The results of one job in each worker. The function must call ``meet`` of ``MEET``."""
        calls = [self.queue.call(str(workers), timeout=PATIENCE) for _ in range(workers)]
        return [call.result() for call in calls]

    def log(self) -> str:
        """Everything that the pool and its workers have written."""
        return self._log.read_text(errors="replace")

    def read(self, name: str) -> str:
        """A file of the folder, which is empty until it exists."""
        file = self.folder / name
        return file.read_text() if file.exists() else ""

    def wait(self, condition: Callable[[], object]) -> None:
        """Waits until a condition holds."""
        until(condition, PATIENCE, self.log, pause=0.02)

    def send(self, number: signal.Signals, to_all: bool = False) -> None:
        """Sends a signal to the pool, or to each of its processes."""
        assert self.process
        for pid in family(self.process.pid) if to_all else [self.process.pid]:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def stop(self) -> None:
        """Ends the pool in good order, and waits for all its processes."""
        assert self.process
        members = family(self.process.pid)
        self.process.terminate()
        self.process.wait(PATIENCE)
        self.wait(lambda: not any(map(is_running, members)))


MEET = """
import glob, os, time
def meet(job):
    open(f"met-{os.getpid()}", "w").close()
    while len(glob.glob("met-*")) < int(job.payload):
        time.sleep(0.01)
"""
"""Code that holds a job until each worker has one."""


def family(pid: int) -> list[int]:
    """A process and its descendants."""
    members = [pid]
    with suppress(OSError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                members += [it for one in children.read_text().split() for it in family(int(one))]
    return members


def is_running(pid: int) -> bool:
    """Whether a process exists and is no zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2][:1] != b"Z"
    except OSError:
        return False


@pytest.fixture(name="pool")
def pool_fixture(address: str, name: str, tmp_path: Path) -> Iterator[Pool]:
    """A pool that the test starts."""
    with ringway.connect(address) as client:
        pool = Pool(client, address, name, tmp_path)
        yield pool
        if pool.process:
            pool.process.kill()
            pool.process.wait()
            print(pool.log())
