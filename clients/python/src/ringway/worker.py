"""The process of a Python worker, which ``ringway work --python`` starts. Not for programs.

Standard input is a socket on which each packet is a job, and on which answers return. Jobs that
this process has not read can be given to other workers.
"""

from __future__ import annotations

import gc
import importlib
import inspect
import json
import os
import select
import signal
import site
import socket
import sys
import traceback
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ringway.core.job import Job

READ_BYTES = 1 << 18
"""More than any packet has."""
END = ord("\n")
PACKET_BYTES = 100_000
"""Most bytes that are sent at once."""
END_SECONDS = 5
"""How long the threads and exit handlers of the program may delay the end of this process."""

Function = Callable[[Job], Any]


def load(target: str) -> Function:
    """Imports the function that ``module:function`` names."""
    sys.path[:0] = [""] if "" not in sys.path and os.getcwd() not in sys.path else []
    module, _, name = target.partition(":")
    if not module or not name:
        raise SystemExit(f"{target!r} names no function: write module:function")
    found: Any = importlib.import_module(module)
    for part in name.split("."):
        found = getattr(found, part)
    if not callable(found):
        raise SystemExit(f"{target} is a {type(found).__name__}, not a function")
    return _synchronous(found) if inspect.iscoroutinefunction(found) else found


def _synchronous(handle: Callable[[Job], Any]) -> Function:
    import asyncio

    loop = asyncio.new_event_loop()
    return lambda job: loop.run_until_complete(handle(job))


class Worker:
    """Calls a function for each job of a socket."""

    def __init__(self, jobs: socket.socket, handle: Function) -> None:
        self._jobs = jobs
        self._handle = handle

    def run(self) -> None:
        """Works until there are no more jobs."""
        buffer = memoryview(bytearray(READ_BYTES))
        decode = json.JSONDecoder().raw_decode  # half the time of json.loads
        begun = b""
        while count := self._jobs.recv_into(buffer):
            if buffer[count - 1] != END:  # long jobs come in several packets
                begun += buffer[:count]
                continue
            self._work(decode(str(begun + buffer[:count], "utf-8"))[0])
            begun = b""

    def _work(self, fields: dict[str, Any]) -> None:
        job = Job(fields, self._progress)
        try:
            answer = encode("payload", self._handle(job))
        except Exception as error:
            traceback.print_exc()
            text = "".join(traceback.format_exception_only(error)).strip()
            answer = f'"error":{json.dumps(text)}'
        self._send(f'{{"job":{fields["job"]},{answer}}}\n')

    def _progress(self, number: int, message: bytes | str) -> None:
        text = message if isinstance(message, str) else message.decode(errors="replace")
        self._send(f'{{"job":{number},"progress":{json.dumps(text)}}}\n')

    def _send(self, line: str) -> None:
        data = line.encode()
        for start in range(0, len(data), PACKET_BYTES):
            self._jobs.sendall(data[start : start + PACKET_BYTES])


def encode(name: str, value: Any) -> str:
    """A field of JSON with bytes or text."""
    if value is None:
        return f'"{name}":""'
    if isinstance(value, str):
        return f'"{name}":{json.dumps(value)}'
    if not isinstance(value, bytes | bytearray | memoryview):
        kind = type(value).__name__
        raise TypeError(f"the function returned a {kind}: return bytes, a text or None")
    try:
        return f'"{name}":{json.dumps(bytes(value).decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(value).decode()}"'


def take_input() -> socket.socket:
    """Takes the socket from standard input, which is empty for the function."""
    connection = socket.socket(fileno=os.dup(0))
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    return connection


def begin() -> None:
    """Leaves the end of this process to its supervisor, which lets the current job finish."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # Unlike SIG_IGN, this is not inherited by programs that a job starts.
        signal.signal(number, lambda *_: None)


def complaint(error: BaseException) -> str:
    """Why the program could not be imported, without the frames of this file and of importlib."""
    told = traceback.TracebackException.from_exception(error)
    others = (__file__, "<frozen importlib", importlib.__file__)
    own = [frame for frame in told.stack if not frame.filename.startswith(others)]
    told.stack = traceback.StackSummary.from_list(own)
    return "".join(told.format() if own else told.format_exception_only())


def work_afresh(target: str) -> None:
    """Works in this process."""
    jobs = take_input()
    try:
        handle = load(target)
    except BaseException as error:
        jobs.sendall(json.dumps({"error": complaint(error)}).encode() + b"\n")
        raise SystemExit(1) from None
    begin()
    jobs.sendall(b'{"ready":true}\n')
    Worker(jobs, handle).run()


def fork_workers(target: str) -> None:
    """Imports the function once, and forks a worker for each request."""
    control = take_input()
    try:
        handle = load(target)
    except BaseException as error:
        control.sendall(complaint(error).encode()[-PACKET_BYTES:])
        raise SystemExit(1) from None
    control.sendall("\n".join(["ready", *own_files()]).encode()[:PACKET_BYTES])
    # Workers share the memory of what was imported as long as nothing writes to it.
    gc.collect()
    gc.freeze()
    # A module that ignores or reaps its children would hide how workers end.
    on_child = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    poll = select.poll()
    poll.register(control, select.POLLIN)
    workers: dict[int, int] = {}
    while True:
        for descriptor, _ in poll.poll():
            if descriptor in workers:
                poll.unregister(descriptor)
                os.close(descriptor)
                pid, status = os.waitpid(workers.pop(descriptor), 0)
                control.sendall(f"ended {pid} {status}".encode())
                continue
            request, ends, _, _ = socket.recv_fds(control, 16, 2)
            if not request:
                return
            pid = os.fork()
            if pid == 0:
                signal.signal(signal.SIGCHLD, on_child or signal.SIG_DFL)
                control.close()
                for inherited in workers:
                    os.close(inherited)
                run_fork(ends, handle)
            for end in ends:
                os.close(end)
            control.sendall(f"forked {pid}".encode())
            ended = os.pidfd_open(pid)
            workers[ended] = pid
            poll.register(ended, select.POLLIN)


def run_fork(ends: list[int], handle: Function) -> None:
    """Works in a new process, which ends here."""
    status = 1
    try:
        os.setpgid(0, 0)
        jobs, log = ends
        os.dup2(log, 1)
        os.dup2(log, 2)
        os.close(log)
        begin()
        Worker(socket.socket(fileno=jobs), handle).run()
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def own_files() -> list[str]:
    """The files of imported modules that belong to the program and not to an installed package."""
    files = (getattr(module, "__file__", None) for module in list(sys.modules.values()))
    folders = (os.path.dirname(os.__file__), os.path.dirname(__file__), *site.getsitepackages())
    places = tuple(folder + os.sep for folder in folders)
    return sorted(
        {
            os.path.abspath(file)
            for file in files
            if file and not os.path.abspath(file).startswith(places)
        }
    )


def main() -> None:
    """Does what the supervisor asks for: ``--fork`` or ``--fresh``, and the function."""
    _, mode, target = sys.argv
    try:
        with suppress(ConnectionError):  # the supervisor was killed
            (fork_workers if mode == "--fork" else work_afresh)(target)
    finally:
        # Python waits for all threads that the module has started, which may never end.
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(END_SECONDS)


if __name__ == "__main__":
    main()
