"""``python3 -m ringway.worker --fork|--fresh module:function``

Standard input is a socket to the pool that keeps the boundaries of packets.
"""

from __future__ import annotations

import importlib
import json
import os
import socket
import sys
from contextlib import suppress

from ringway.worker import answers, databases, ending, signals, streams
from ringway.worker.jobs import PACKET_BYTES, Worker
from ringway.worker.program import Program

COROUTINE = 0x80
"""The flag of the code of an ``async def``."""


def take_input() -> socket.socket:
    """Takes the socket from standard input, which is empty for the function."""
    connection = socket.socket(fileno=os.dup(0))
    os.register_at_fork(after_in_child=connection.close)
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    return connection


def import_afresh(pool: socket.socket, program: Program) -> Worker:
    """Imports the function, and makes this process its worker."""
    try:
        handle = program.load()
    except BaseException as error:
        pool.sendall(json.dumps({"error": answers.complaint(error)}).encode() + b"\n")
        raise SystemExit(1) from None
    signals.protect()
    limits = program.task_limits and f',"task_attempts":{program.task_limits}'
    pool.sendall(f'{{"ready":true{limits}}}\n'.encode())
    return Worker(pool, handle, program.queue)


def import_once(pool: socket.socket, program: Program) -> Worker | None:
    """Imports the function and forks workers. Returns in each worker, and last in the template."""
    from ringway.worker import hazards, heritage, template

    descriptors, inherited = hazards.descriptors(), heritage.Heritage()
    try:
        with hazards.exit_handlers(program) as handlers:
            handle = program.load()
    except BaseException as error:
        pool.sendall(answers.complaint(error).encode())
        raise SystemExit(1) from None
    signals.protect()
    databases.disconnect()
    if found := ", ".join(hazards.find(descriptors) + handlers):
        why = answers.printable(f"the import of {program.module} leaves {found}")
        pool.sendall(f"fresh\n{why}".encode()[:PACKET_BYTES])
        return None
    flags = getattr(getattr(handle, "__code__", None), "co_flags", 0)
    if "asyncio" in sys.modules or flags & COROUTINE:
        importlib.import_module("ringway.worker.loop")  # once, and not in each worker
    inherited.prepare(descriptors)
    lines = filter(None, ["ready", program.task_limits])
    pool.sendall(os.fsencode("\n".join(lines))[:PACKET_BYTES])
    jobs = template.fork_workers(pool)
    if jobs is None:
        return None
    inherited.separate()
    return Worker(jobs, handle, program.queue)


def main() -> None:
    """Does what the pool asks for. Every process ends as a plain interpreter does."""
    if len(sys.argv) != 3 or sys.argv[1] not in ("--fork", "--fresh"):
        raise SystemExit("this module is started by: ringway work QUEUE --python module:function")
    _, mode, target = sys.argv
    pool = take_input()
    streams.prepare()
    signals.expect_cancellation()
    worker = None
    try:
        with suppress(ConnectionError):  # the pool was killed
            worker = (import_once if mode == "--fork" else import_afresh)(pool, Program(target))
    finally:
        if worker is None:
            ending.hurry(sys.exc_info()[1])
    if worker is not None:
        ending.after(worker.run)


if __name__ == "__main__":
    main()
