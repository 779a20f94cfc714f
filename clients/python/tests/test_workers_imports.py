"""The state that an import leaves, and new versions of the code, in real pools."""

from __future__ import annotations

import os
import py_compile
import signal
from pathlib import Path

import pytest
from pools import MEET, PACKAGE, Mode, Pool, both_modes, pool_fixture  # noqa: F401

OWN_IMPORT = """
import os
importer = os.getpid()
def handle(job):
    return str(importer == os.getpid())
"""
HAZARDS = {
    "the thread 'beat'": "threading.Thread(target=time.sleep, args=[1000], name='beat').start()",
    "the native thread": "c = ctypes.CDLL(None)\n"
    "c.pthread_create(ctypes.byref(ctypes.c_ulong()), None, c.pause, None)",
    "an open socket": "pair = socket.socketpair()",
    "an open pipe": "child = subprocess.Popen(['cat'], stdin=subprocess.PIPE)",
    "open for reading and writing": "base = sqlite3.connect('base')\nbase.execute('vacuum')",
    "a running alarm": "signal.alarm(1000)",
    "an exit handler of tasks": "atexit.register(print)",
    "a child process": "child = subprocess.Popen(['sleep', '1000'])",
    "shared memory": "import mmap\nscratch = mmap.mmap(-1, 10)",
    "class Lock with __del__": "class Lock:\n    def __del__(self): pass\nlock = Lock()",
    "a compressed file": "import gzip\npacked = gzip.open('out.gz', 'wt')",
}
MODULES = "import atexit, ctypes, signal, socket, sqlite3, subprocess, threading, time\n"


@pytest.mark.parametrize("reason", HAZARDS)
def test_state_that_a_fork_would_break_gets_fresh_workers(pool: Pool, reason: str) -> None:
    pool.start(MODULES + HAZARDS[reason] + OWN_IMPORT)
    assert pool.ask() == b"True"
    [line] = [line for line in pool.log().splitlines() if "--fresh" in line]
    assert reason in line


def test_harmless_state_is_forked(pool: Pool) -> None:
    code = """
import asyncio, logging, logging.handlers, multiprocessing, random
import gzip, mmap, subprocess
asyncio.run(asyncio.to_thread(int))
subprocess.run("true")
private = mmap.mmap(-1, 10, mmap.MAP_PRIVATE)
with gzip.open("closed.gz", "wb") as packed:
    packed.write(b"complete")
logging.root.addHandler(logging.handlers.MemoryHandler(100, target=logging.FileHandler("log")))
logging.warning("imported")
counter = multiprocessing.get_context("fork").Value("i")
source = open("tasks.py", "rb", buffering=0)
source.read(1)
unseeded, seeded = random.Random(), random.Random(7)
def handle(job):
    meet(job)
    logging.warning("worked")
    return f"{source.read(6).decode()} {seeded.random()} {unseeded.random()} {random.random()}"
"""
    pool.start(MEET + code, workers=3)
    columns = zip(*(result.split() for result in pool.ask_each(3)), strict=True)
    assert [len(set(column)) for column in columns] == [1, 3, 3, 3]
    pool.stop()
    assert pool.read("log").split() == ["imported", "worked", "worked", "worked"]
    assert "--fresh" not in pool.log()


def test_python_without_optional_functions(pool: Pool) -> None:
    hide = "import os, sys\nsys.modules['ctypes'] = None\n"
    hide += "for name in ('pidfd_open', 'memfd_create'): vars(os).pop(name, None)"
    (pool.folder / "sitecustomize.py").write_text(hide)
    code = """
import os
def handle(job):
    os.waitpid(os.fork() or job.progress("child") or os._exit(0), 0)
    return os._exit(9) if job.payload else "done"
"""
    pool.start(code, PYTHONPATH=f"{pool.folder}:{PACKAGE}")
    assert "status: 9" in pool.error("crash")
    assert [part.payload for part in pool.queue.call(b"", timeout=40)] == [b"child", b"done"]


VERSION = "from parts import version\ndef handle(job):\n    return version.NAME\n"


def release(folder: Path, name: str) -> Path:
    """Writes a program whose files always have one size and modification time."""
    (folder / "parts").mkdir(parents=True, exist_ok=True)
    version = folder / "parts" / "version.py"
    for file, text in {folder / "tasks.py": VERSION, version: f"NAME = {name!r}"}.items():
        file.write_text(text)
        os.utime(file, (1e9, 1e9))
    return version


@both_modes
def test_a_reload_ignores_stale_bytecode(pool: Pool, mode: Mode) -> None:
    version = release(pool.folder, "old")
    py_compile.compile(str(version), invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    pool.start(None, *mode)
    assert pool.ask() == b"old"
    release(pool.folder, "new")
    pool.send(signal.SIGHUP)
    pool.wait(lambda: pool.ask() == b"new")


@both_modes
@pytest.mark.parametrize("variable", ["PWD", "PYTHONPATH"])
def test_a_reload_follows_a_switched_link(pool: Pool, mode: Mode, variable: str) -> None:
    current, following = pool.folder / "current", pool.folder / "next"
    for link, name in [(current, "old"), (following, "new")]:
        folder = pool.folder / os.fsdecode(name.encode() + b"\xff\n")
        release(folder, name)
        link.symlink_to(folder)
    if variable == "PWD":
        pool.start(None, *mode, PWD=str(current))
    else:
        pool.start(None, *mode, PYTHONPATH=f"{current}:{PACKAGE}")
    assert pool.ask() == b"old"
    following.replace(current)
    pool.send(signal.SIGHUP)
    pool.wait(lambda: pool.ask() == b"new")


@both_modes
def test_reload_watches_all_own_files(pool: Pool, mode: Mode) -> None:
    folder = pool.folder / os.fsdecode(b"\xff\n")
    version = release(folder, "old")
    pool.start(None, "--reload", *mode, PWD=str(folder))
    assert pool.ask() == b"old"
    version.write_text("NAME = 'new'")
    pool.wait(lambda: pool.ask() == b"new")
    version.write_text("NAME = 'newest'")
    pool.wait(lambda: pool.ask() == b"newest")


@both_modes
def test_reload_watches_modules_that_a_job_imports(pool: Pool, mode: Mode) -> None:
    late = pool.folder / "late.py"
    late.write_text("NAME = 'old'")
    pool.start("def handle(job):\n    import late\n    return late.NAME", "--reload", *mode)
    assert pool.ask() == b"old"
    late.write_text("NAME = 'new'")
    pool.wait(lambda: pool.ask() == b"new")
