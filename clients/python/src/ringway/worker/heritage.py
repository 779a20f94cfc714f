"""Repairs state of the import that a fork would duplicate: buffers, positions in files, random
number generators and finalizers."""

from __future__ import annotations

import fcntl
import gc
import os
import random
import stat
import sys
import weakref
from contextlib import suppress
from typing import Any

from ringway.worker import hazards, streams


class Heritage:
    """The state that each worker inherits from the template."""

    def __init__(self) -> None:
        self._generators: list[random.Random] = []
        self._numpy: list[Any] = []
        self._legacy: list[Any] = []
        self._readers: list[int] = []
        self._finalizers: list[Any] = []

    def prepare(self, before: dict[int, str]) -> None:
        """Runs in the template. ``before`` has the descriptors from before the import."""
        if logging := sys.modules.get("logging"):
            for handler in streams.instances(logging.Handler):
                with suppress(Exception):  # as in logging.shutdown, it may be closed
                    handler.flush()
        streams.flush_files()
        self._readers = list(filter(is_reader, hazards.opened_since(before)))
        self._finalizers = list(weakref.finalize._registry)  # type: ignore[attr-defined]
        self._generators = streams.instances(random.Random)
        if numpy := sys.modules.get("numpy.random"):
            found = streams.instances(numpy.BitGenerator, numpy.SeedSequence, numpy.RandomState)
            # The constructors of other packages may need arguments.
            found = [it for it in found if type(it).__module__.startswith("numpy.")]
            self._legacy = [it for it in found if isinstance(it, numpy.RandomState)]
            self._numpy = [it for it in found if it not in self._legacy]
            # The sequence of a bit generator is replaced with it.
            inner = {id(getattr(it, "_seed_seq", None)) for it in self._numpy}
            self._numpy = [it for it in self._numpy if id(it) not in inner]
        # Workers share the memory of the import as long as no collection writes to it.
        gc.freeze()

    def separate(self) -> None:
        """Runs in a new worker. Each generator gets a new seed, even if the program gave one."""
        for own in self._generators:
            random.Random.seed(own)  # a subclass may need arguments
        if torch := getattr(sys.modules.get("torch"), "default_generator", None):
            torch.seed()
        for generator in self._numpy:
            type(generator).__init__(generator)
        for state in self._legacy:
            state.set_state(state.get_state(legacy=False) | {"has_gauss": 0})
        for number in self._readers:
            reopen(number)
        # The template runs them after the last worker, which may need a temporary directory.
        for finalizer in self._finalizers:
            finalizer.atexit = False


def is_reader(number: int) -> bool:
    """Whether a descriptor is a file that is open for reading only."""
    mode = fcntl.fcntl(number, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_PATH)
    return mode == os.O_RDONLY and stat.S_ISREG(os.fstat(number).st_mode)


def reopen(number: int) -> None:
    """Gives this process its own position in a file."""
    try:
        own = os.open(f"/proc/self/fd/{number}", os.O_RDONLY)
        try:
            os.lseek(own, os.lseek(number, 0, os.SEEK_CUR), os.SEEK_SET)
            os.dup2(own, number, inheritable=os.get_inheritable(number))
        finally:
            os.close(own)
    except OSError as error:
        streams.log(f"the workers share their position in a file ({error}): use --fresh\n")
