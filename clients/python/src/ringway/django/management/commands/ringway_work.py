"""``manage.py ringway_work``: runs the tasks of one queue within this process."""

from __future__ import annotations

from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, DEFAULT_TASK_QUEUE_NAME, task_backends

from ringway.django.attempt import Worker
from ringway.django.backend import RingwayBackend
from ringway.errors import RingwayError
from ringway.pool import loops


class Command(BaseCommand):
    """Plain tasks run in threads, and async ones in an event loop."""

    help = "Runs the tasks of a queue in this process, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        """Adds the options of :meth:`ringway.Queue.work`."""
        add = parser.add_argument
        add("queue", nargs="?", default=DEFAULT_TASK_QUEUE_NAME, help="its name without the prefix")
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="its alias in the setting TASKS")
        add("--concurrency", type=int, default=1, help="tasks that run at a time (default: 1)")
        add("--timeout", help="the time limit of an attempt, such as 5m (default: none)")
        add("--drain", default="30s", help="how long tasks may continue at the end (default: 30s)")

    def handle(self, *args: Any, **options: Any) -> None:
        """Works until the pool has drained."""
        alias, queue = options["backend"], options["queue"]
        backend = alias in task_backends.settings and task_backends[alias]
        if not isinstance(backend, RingwayBackend):
            raise CommandError(f'TASKS[{alias!r}] is no "ringway.django.RingwayBackend"')
        if backend.queues and queue not in backend.queues:
            raise CommandError(
                f"{queue!r} is not in QUEUES: use {', '.join(sorted(backend.queues))}"
            )
        limits = {"timeout": options["timeout"], "drain": options["drain"]}
        try:
            loops.run(backend.work(queue, Worker(), options["concurrency"], **limits))
        except RingwayError as error:
            raise CommandError(str(error)) from None
