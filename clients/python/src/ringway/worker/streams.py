"""The log of a worker, and the other files that Python and the C library buffer."""

from __future__ import annotations

import atexit
import gc
import io
import sys
from contextlib import suppress
from typing import Any

try:
    import ctypes

    libc: Any = ctypes.CDLL(None)
except (ImportError, OSError, TypeError):  # Python can lack ctypes, and Windows this library
    libc = None

LINE_BUFFERED = 1
"""``_IOLBF`` of the C library."""
WRITERS = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
STANDARD = [stream for stream in (sys.stdout, sys.stderr) if isinstance(stream, io.TextIOWrapper)]


def prepare() -> None:
    """Makes each printed line reach the log at once, whatever its characters."""
    for stream in STANDARD:
        encoding = "utf-8" if stream.encoding in ("ascii", "ANSI_X3.4-1968") else stream.encoding
        stream.reconfigure(encoding=encoding, errors="backslashreplace", line_buffering=True)
    if libc is not None:
        with suppress(ValueError):  # the C library has no such symbol
            stdout = ctypes.c_void_p.in_dll(libc, "stdout")
            libc.setvbuf(stdout, None, LINE_BUFFERED, ctypes.c_size_t(0))
    # The first handler runs last. Python itself may close a file before it has flushed its buffer.
    atexit.register(flush_files)


def log(text: str) -> None:
    """Writes to the log. A program that has closed it must still get its jobs answered."""
    with suppress(OSError, ValueError, AttributeError):
        sys.stderr.write(text)


def flush_log() -> None:
    """Writes lines that a job has not ended."""
    for stream in STANDARD:
        try:  # noqa: SIM105 (this runs for each job, and suppress is slow)
            stream.flush()
        except (OSError, ValueError):
            pass


def instances(*kinds: type) -> list[Any]:
    """All objects of these classes, except frozen ones. Runs no code of lazy objects."""
    return [found for found in gc.get_objects() if issubclass(type(found), kinds)]


def flush_files() -> None:
    """Writes the buffers of all open files."""
    for file in instances(*WRITERS):
        try:
            file.flush()
        except (ValueError, RuntimeError):  # it is closed, or in use further up the stack
            continue
        except OSError as error:
            log(f"{file!r} cannot be flushed: {error}\n")
    if libc is not None:
        libc.fflush(None)
