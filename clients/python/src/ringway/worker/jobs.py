"""Reads jobs from the pool's socket, calls the function, and answers.

Each packet is a job. A worker reads one only when it begins it, because the pool can give unread
jobs to other workers.
"""

from __future__ import annotations

import fcntl
import json
import mmap
import os
import socket
import struct
import sys
from _thread import RLock
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringway.core import held
from ringway.core.job import Cancelled, Job, Postpone
from ringway.worker import answers, databases, signals, streams
from ringway.worker.program import Function

if TYPE_CHECKING:
    from ringway.worker.loop import Loop

READ_BYTES = 1 << 18
"""More than any packet has."""
END = ord("\n")
PACKET_BYTES = 100_000
"""Most bytes that are sent at once."""
IDLE_SECONDS = 1
"""How often a worker without jobs checks whether a signal handler has asked for its end."""
ITERABLE_COROUTINE = 0x100
"""The flag with which ``types.coroutine`` makes a generator awaitable."""
PLAIN = (bytes, str, type(None))


class Worker:
    """Calls a function for each job of a socket."""

    def __init__(
        self,
        jobs: socket.socket,
        handle: Function,
        queue: str | None = None,
    ) -> None:
        self._jobs = jobs
        self._handle = handle
        self._queue = queue
        """The name of the queue. A pool that gives none cannot postpone jobs."""
        self._held = held.HeldFile(nameless_file())
        self._loop: Loop | None = None
        self._sending = RLock()  # a signal handler may report progress
        self._current: int | None = None
        self._cancelled: int | None = None
        self._is_child = False
        self._relay: int | None = None
        """A file in which the forked children of the current job leave their progress."""
        self._relayed = 0
        os.register_at_fork(before=self._before_fork, after_in_child=self._in_child)
        jobs.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", IDLE_SECONDS, 0))

    def run(self) -> None:
        """Works until there are no more jobs, or the program exits."""
        try:
            self._serve()
        finally:
            # The hooks for forks keep this object, but Python must finalize the program's objects.
            del self._handle
            if not self._is_child:
                databases.disconnect()
            if self._loop and not self._is_child and not self._loop.is_closed():
                streams.flush_files()  # a task may refuse to end
                self._loop.end()

    def _serve(self) -> None:
        buffer = memoryview(mmap.mmap(-1, READ_BYTES, mmap.MAP_PRIVATE))  # touches no page
        decode = json.JSONDecoder().raw_decode  # half the time of json.loads
        begun = b""
        while not signals.postponed or begun:
            count = self._receive(buffer)
            if count == 0:
                return
            if count and buffer[count - 1] != END:  # long jobs come in several packets
                begun += buffer[:count]
            elif count:
                Context().run(self._work, decode(str(begun + buffer[:count], "utf-8"))[0])
                begun = b""
        raise signals.postponed[0]

    def _receive(self, buffer: memoryview) -> int | None:
        """Reads a packet. Returns None if there is none yet."""
        if self._loop and self._loop.is_closed():
            self._loop = None
        try:
            return self._jobs.recv_into(buffer, 0, socket.MSG_DONTWAIT if self._loop else 0)
        except BlockingIOError:
            pass
        if self._loop:
            self._loop.idle()
        return None

    def _work(self, fields: dict[str, Any]) -> None:
        number = self._current = fields["job"]
        signals.received.clear()
        job = Job(fields, self._progress, self._is_cancelled)
        uncommitted = None
        try:
            try:
                self._held.name(fields.get("holds"))
                signals.cancel = self._cancel
                if databases.DJANGO in sys.modules:
                    databases.before_job(self._await)
                result = self._handle(job)
                if type(result) not in PLAIN:
                    result = self._await(result)
            finally:
                signals.cancel = None
                if not self._is_child:
                    self._held.name(None)
                if databases.DJANGO in sys.modules and not self._is_child:
                    uncommitted = databases.after_job(self._await)
            if uncommitted:
                raise uncommitted
            answer = answers.result(result)
        except BaseException as error:
            if self._is_child:
                raise
            if job.cancelled and not isinstance(error, Exception | SystemExit):
                return self._answer(number, '"error":"it was cancelled"')
            if self._queue and isinstance(postponed := answers.inner(error), Postpone):
                signals.renew()
                return self._answer(number, f'"postpone":{postponed.delay}')
            more: dict[str, object] = {"error": job.error_text} if job.error_text else {}
            if 0 < job.deliveries_max <= job.deliveries:
                # Only a pool that sends ids is known to read the first of these fields.
                more |= {"deliveries_max": job.deliveries} if "id" in fields else {"retry": False}
            if isinstance(error, SystemExit):
                # For a number, the pool reports the status with the last lines of the log.
                if not isinstance(error.code, int | None):
                    self._answer(number, answers.failure(error, **more))
                    raise SystemExit(1) from None
                raise
            answer = answers.failure(error, job.retry_delay, **more)
            if signals.has_interrupted(error):
                answer += ',"interrupted":true'
        if self._is_child:  # of os.fork(), which has returned from the function as well
            raise SystemExit
        signals.renew()
        self._answer(number, answer)

    def _await(self, result: Any) -> Any:
        """The result of an awaitable, or else the value itself."""
        if not hasattr(type(result), "__await__"):
            flags = getattr(getattr(result, "gi_code", None), "co_flags", 0)
            if not flags & ITERABLE_COROUTINE:
                return result
        if self._loop is None or self._loop.is_closed():
            from ringway.worker.loop import Loop

            self._loop = Loop(self._jobs)
        return self._loop.finish(result)

    def _answer(self, number: int, answer: str) -> None:
        streams.flush_log()
        with self._sending:
            self._current = None
            if self._relay is not None:
                self._pass_on(self._relay)
                os.close(self._relay)
                self._relay, self._relayed = None, 0
            self._send(f'{{"job":{number},{answer}}}\n'.encode())

    def _cancel(self) -> None:
        signals.cancel, self._cancelled = None, self._current
        if not (self._loop and self._loop.cancel_job()):
            raise Cancelled("the job was cancelled")

    def _is_cancelled(self, number: int) -> bool:
        return number == self._cancelled

    def _progress(self, number: int, message: bytes | str) -> None:
        line = f'{{"job":{number},{answers.data("progress", message)}}}\n'.encode()
        with self._sending:
            if number != self._current:  # its caller has the result
                return
            if self._relay is not None:
                if self._is_child:
                    os.write(self._relay, line)
                    return
                self._pass_on(self._relay)
            self._send(line)

    def _send(self, data: bytes) -> None:
        if len(data) <= PACKET_BYTES:
            return self._jobs.sendall(data)
        for start in range(0, len(data), PACKET_BYTES):
            self._jobs.sendall(data[start : start + PACKET_BYTES])

    def _pass_on(self, relay: int) -> None:
        """Sends the progress of forked children, which have no socket."""
        data = os.pread(relay, os.fstat(relay).st_size - self._relayed, self._relayed)
        if lines := data[: data.rfind(b"\n") + 1]:
            self._relayed += len(lines)
            self._send(lines)

    def _before_fork(self) -> None:
        with self._sending:
            if self._relay is None and self._current is not None:
                self._relay = nameless_file()

    def _in_child(self) -> None:
        self._is_child, self._sending = True, RLock()


def nameless_file() -> int:
    """A new file to which several processes can append."""
    if hasattr(os, "memfd_create"):  # some builds of Python lack it
        descriptor = os.memfd_create("progress")
    else:
        import tempfile

        descriptor, path = tempfile.mkstemp()
        os.unlink(path)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
    return descriptor
