"""Passes the context of OpenTelemetry from a put to its job, if the program uses that library."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module

from ringway.core.job import Job

_CONTEXT = "opentelemetry.context"


def headers() -> dict[str, str]:
    """The headers for the current context."""
    found: dict[str, str] = {}
    if _CONTEXT in sys.modules:
        import_module("opentelemetry.propagate").inject(found)
    return found


def enter(job: Job) -> Callable[[], None] | None:
    """Makes the context of a job's put the current one. Returns the function that ends this."""
    if (context := sys.modules.get(_CONTEXT)) is None:
        return None
    texts = {name: value.decode(errors="replace") for name, value in job.headers.items()}
    extracted = import_module("opentelemetry.propagate").extract(texts, context.get_current())
    return partial(context.detach, context.attach(extracted))
