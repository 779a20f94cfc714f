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

if TYPE_CHECKING:
    from ringway.django.backend import RingwayBackend

__all__ = ["RingwayBackend", "retries"]

F = TypeVar("F")
RETRIES = "ringway_retries"
"""The attribute in which a function has its retries."""


def retries(count: int) -> Callable[[F], F]:
    """Lets a task run again up to ``count`` times after a failure. Other backends ignore it."""
    count = arguments.whole(count, "retries", arguments.U32 - 1)

    def mark(task: F) -> F:
        setattr(getattr(task, "func", task), RETRIES, count)
        return task

    return mark


def __getattr__(name: str) -> Any:
    if name == "RingwayBackend":
        return import_module("ringway.django.backend").RingwayBackend
    if name == "worker":  # the function of a pool, which is asked for once, before the fork
        return import_module("ringway.django.attempt").Worker()
    raise AttributeError(f"module 'ringway.django' has no attribute {name!r}")
