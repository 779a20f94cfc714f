"""The backend for Django's Tasks framework, which needs Django 6. See docs/django.md.

    TASKS = {"default": {"BACKEND": "ringway.django.RingwayBackend"}}

    DJANGO_SETTINGS_MODULE=mysite.settings ringway work default --python ringway.django:worker
    python manage.py ringway_work default --concurrency 16

==============  ==========================================================================
``backend``     enqueues tasks, and finds their results
``apps``        registers the checks, if ``ringway.django`` is an installed application
``options``     the ``OPTIONS`` of a backend, and their checks
``declared``    finds the task that a job names, and nothing else
``attempt``     runs a task in a worker, and sends its signals
``management``  the command that runs tasks within its own process
``history``     the facts of a ``TaskResult``, as a job carries them
==============  ==========================================================================
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

from ringway.core import arguments
from ringway.core.job import ON_FAILURE, TIMEOUT
from ringway.errors import InvalidArgument

if TYPE_CHECKING:
    from ringway.django.backend import RingwayBackend

__all__ = ["RingwayBackend", "on_failure", "retries", "timeout"]

F = TypeVar("F")
RETRIES = "ringway_retries"
"""The attribute in which a function has its retries."""
HEADERS = "ringway_headers"
"""The attribute in which a function has further headers for its jobs."""


def retries(count: int) -> Callable[[F], F]:
    """Lets a task run again up to ``count`` times after a failure. Other backends ignore it."""
    count = arguments.whole(count, "retries", arguments.U32 - 1)

    def mark(task: F) -> F:
        setattr(getattr(task, "func", task), RETRIES, count)
        return task

    return mark


def timeout(limit: arguments.Seconds | str) -> Callable[[F], F]:
    """Limits the time of each attempt of a task. Other backends ignore it."""
    if not (limit_ms := arguments.milliseconds(limit, "timeout")):
        raise InvalidArgument("timeout is 0: pass a time, or leave it out")
    return _with_header(TIMEOUT, str(limit_ms))


def on_failure(handler: Any) -> Callable[[F], F]:
    """Names a task that runs when this one has failed for good, also if its worker has died.

    ``handler`` is that task, or its dotted path. Other backends ignore it.
    """
    path = getattr(handler, "module_path", handler)
    if not isinstance(path, str):
        raise InvalidArgument(f"on_failure is {handler!r}: pass a task, or its dotted path")
    return _with_header(ON_FAILURE, arguments.label(path, "on_failure"))


def _with_header(name: str, value: str) -> Callable[[F], F]:
    def mark(task: F) -> F:
        function = getattr(task, "func", task)
        setattr(function, HEADERS, getattr(function, HEADERS, {}) | {name: value})
        return task

    return mark


def __getattr__(name: str) -> Any:
    if name == "RingwayBackend":
        return import_module("ringway.django.backend").RingwayBackend
    if name == "worker":  # the function of a pool, which is asked for once, before the fork
        return import_module("ringway.django.attempt").Worker()
    raise AttributeError(f"module 'ringway.django' has no attribute {name!r}")
