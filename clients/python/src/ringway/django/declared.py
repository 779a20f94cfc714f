"""Finds the task that a job names. Any producer can write that name, so it is not trusted.

A module that the process lacks is imported only if its source shows that it declares this task.
"""

from __future__ import annotations

import ast
import sys
from importlib import import_module
from importlib.machinery import PathFinder, SourceFileLoader
from importlib.util import find_spec
from typing import Any

from django.tasks import Task

_tasks: dict[str, Task[..., Any]] = {}


def declare(task: Task[..., Any]) -> None:
    """Notes a task. Its first form counts, since ``using()`` makes the later ones."""
    _tasks.setdefault(task.module_path, task)


def known() -> list[Task[..., Any]]:
    """The tasks that have been declared so far."""
    return list(_tasks.values())


def get(path: str) -> Task[..., Any] | None:
    """Like :func:`find`, without an import."""
    return _tasks.get(path)


def find(path: str) -> Task[..., Any] | None:
    """The task whose function has this dotted path."""
    if path in _tasks:
        return _tasks[path]
    module, _, function = path.rpartition(".")
    if module not in sys.modules and _declares(_source_of(module), function):
        import_module(module)
    # A task of another backend can come here through using(), so this one has not seen it.
    for found in list(getattr(sys.modules.get(module), "__dict__", {}).values()):
        if issubclass(type(found), Task) and found.module_path == path:
            declare(found)
    return _tasks.get(path)


def _source_of(module: str) -> bytes:
    """The source of a module, or nothing. Its packages are not imported for this."""
    first, *further = parts = module.split(".")
    if not all(part.isidentifier() for part in parts):
        return b""
    try:
        spec = find_spec(first)
    except ValueError:  # it was imported without a specification, as a script is
        return b""
    for part in further:
        folders = spec and spec.submodule_search_locations
        spec = PathFinder.find_spec(part, list(folders)) if folders else None
    if spec is None or not isinstance(spec.loader, SourceFileLoader):
        return b""
    with open(spec.loader.path, "rb") as source:
        return source.read()


def _declares(source: bytes, function: str) -> bool:
    """Whether a source has this function at its top, with the decorator of ``django.tasks``."""
    try:
        statements = ast.parse(source).body
    except (SyntaxError, ValueError):
        return False
    imported = {"django": "django"}
    for statement in statements:
        if isinstance(statement, ast.ImportFrom | ast.Import):
            home = f"{statement.module}." if isinstance(statement, ast.ImportFrom) else ""
            imported |= {it.asname or it.name: home + it.name for it in statement.names}
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            for decorator in statement.decorator_list if statement.name == function else ():
                called = decorator.func if isinstance(decorator, ast.Call) else decorator
                first, dot, rest = ast.unparse(called).partition(".")
                if f"{imported.get(first)}{dot}{rest}" == "django.tasks.task":
                    return True
    return False
