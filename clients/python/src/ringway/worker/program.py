"""The user's program: its function, and its own files, which a reload must read again."""

from __future__ import annotations

import importlib
import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from typing import Any

from ringway.core.job import Job

LIST_VARIABLE = "RINGWAY_PROGRAM_FILES"
"""Names the file in which the pool collects the paths of own files. Each ends with a zero byte."""
QUEUE_VARIABLE = "RINGWAY_POOL_QUEUE"
"""Names the queue of a pool that reads the limits of tasks, and postponements."""
LIMITS_BYTES_MAX = 90_000
"""The limits of all tasks fit into one packet."""
INSTALLED = (os.path.dirname(os.__file__) + "/", os.path.dirname(os.path.dirname(__file__)) + "/")
"""The folders of the standard library and of this package."""

Function = Callable[[Job], Any]


def is_own(file: str) -> bool:
    """Whether a file belongs to the program, and not to Python or an installed package."""
    return not (
        file.startswith(INSTALLED) or "/site-packages/" in file or "/dist-packages/" in file
    )


def apps_behind(handle: object, queue: str | None) -> list[Any]:
    """The sets of tasks that the function of a pool runs, which may be a wrapper around them."""
    if hasattr(type(handle), "task_attempts"):
        return [handle]
    return [
        it for it in getattr(sys.modules.get("ringway.tasks.app"), "apps", ()) if it.name == queue
    ]


def handlers_of(apps: list[Any]) -> dict[str, str]:
    """The name of the failure handler of each task, which is empty if it has none."""
    able = [app for app in apps if hasattr(app, "task_handlers")]
    return {task: handler for app in able for task, handler in app.task_handlers().items()}


class Program:
    """The program of ``module:function``."""

    def __init__(self, target: str) -> None:
        self._target = target
        self.module, _, self._function = target.partition(":")
        self._list = os.environ.pop(LIST_VARIABLE, None)
        self.queue = os.environ.pop(QUEUE_VARIABLE, None)
        self.task_limits = ""
        """The attempts of each task that has a limit, as JSON."""
        self._listed: set[bytes] = set()
        self._list_offset = 0
        self._folder = self._named_folder = os.getcwd()
        with suppress(KeyError, OSError):
            if os.path.samefile(os.environ["PWD"], self._folder):
                self._named_folder = os.environ["PWD"]

    def load(self) -> Function:
        """Imports the function, with the arguments and the path of a script without arguments."""
        if not self.module or not self._function:
            raise SystemExit(f"{self._target!r} names no function: write module:function")
        sys.argv[:] = [self.module]
        if "" not in sys.path and self._folder not in sys.path:
            sys.path.insert(0, self._folder)
        self._watch_imports()
        found: Any = importlib.import_module(self.module)
        self._report(self.files())
        for part in self._function.split("."):
            found = getattr(found, part)
        if not callable(found):
            raise SystemExit(f"{self._target} is a {type(found).__name__}, not a function")
        handle: Function = found
        if self.queue is not None:
            self.task_limits = self._limits(handle)
        return handle

    def _limits(self, handle: Any) -> str:
        own = apps_behind(handle, self.queue)
        limits = {name: it for app in own for name, it in app.task_attempts().items()}
        if (size := len(json.dumps(limits, separators=(",", ":")))) > LIMITS_BYTES_MAX:
            raise SystemExit(f"{len(limits)} tasks have retries, which is too many for one pool")
        # Tasks without a handler are left out first.
        for task, handler in sorted(handlers_of(own).items(), key=lambda it: not it[1]):
            entry = {f"on_failure\t{task}\t{handler}": 0}
            if (size := size + len(json.dumps(entry))) <= LIMITS_BYTES_MAX:
                limits |= entry
            elif handler:
                raise SystemExit("too many tasks have retries or failure handlers for one pool")
        return json.dumps(limits, separators=(",", ":"))

    def files(self) -> list[str]:
        """The own files of all imported modules."""
        files = set()
        for module in list(sys.modules.values()):
            # Plain access would load a lazy module.
            with suppress(AttributeError, KeyError, TypeError):
                files.add(self._name(object.__getattribute__(module, "__dict__")["__file__"]))
        return sorted(filter(is_own, files))

    def _name(self, file: str) -> str:
        """The path through which the pool notices a new version, also after a link is switched."""
        file = os.path.abspath(file)
        inside = file.startswith(self._folder + "/")
        return self._named_folder + file.removeprefix(self._folder) if inside else file

    def _watch_imports(self) -> None:
        """Reports each own file when it is imported, and keeps stale bytecode from being used."""
        read = SourceFileLoader.get_data

        def get_data(loader: SourceFileLoader, path: str) -> bytes:
            if is_own(loader.path):
                self._report([self._name(loader.path)])
                if str(path).endswith(".pyc") and may_be_stale(path, loader.path):
                    # Interpreters that a job starts must not use it either.
                    with suppress(OSError):
                        os.unlink(path)
                    raise FileNotFoundError(path)  # Python then compiles the source
            return read(loader, path)

        SourceFileLoader.get_data = get_data  # type: ignore[method-assign, assignment]

    def _report(self, files: list[str]) -> None:
        """Adds files to the pool's list, unless a process of the pool has done so."""
        new = set(map(os.fsencode, files)) - self._listed
        if self._list is None or not new:
            return
        # A program that has changed its user cannot open the list, and must still import.
        with suppress(OSError), open(self._list, "a+b", buffering=0) as shared:
            offset = shared.seek(self._list_offset)
            known, end, _ = shared.readall().rpartition(b"\0")
            self._list_offset = offset + len(known + end)
            self._listed.update(known.split(b"\0"))
            shared.write(b"".join(file + b"\0" for file in new - self._listed))


def may_be_stale(bytecode: str, source: str) -> bool:
    """Whether the source was touched after its bytecode was written.

    Python compares only the size and the whole seconds of the modification time, which deployment
    tools also set to fixed values. The time of the last status change cannot be set.
    """
    changed = max(os.stat(source).st_ctime_ns, os.lstat(source).st_ctime_ns)
    return os.stat(bytecode).st_mtime_ns <= changed
