"""Jobs as a worker passes them to its function, without a worker."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any

from ringway.core import arguments
from ringway.core.arguments import Label, Text
from ringway.core.flows import encoded
from ringway.core.job import ID, SESSION, TENANT, Job


def job(
    payload: Text = b"",
    *,
    id: Label | None = None,
    tenant: Label | None = None,
    key: Text | None = None,
    session: Text | None = None,
    continues_session: bool = False,
    headers: Mapping[str, Text] | None = None,
    deliveries: int = 1,
    sequence: int = 0,
    progress: Callable[[Any], object] = bool,
    cancelled: bool | Callable[[], bool] = False,
) -> Job:
    """A job as a pool passes it to its function. ``progress`` is called with each report."""
    labels = {ID: id, TENANT: tenant, SESSION: session}
    given = {**(headers or {}), **{name: it for name, it in labels.items() if it is not None}}
    pairs = arguments.pairs(given, "headers")
    fields = {
        "job": 0,
        "deliveries": deliveries,
        "sequence": sequence,
        "headers_base64": {name: b64encode(value) for name, value in pairs},
        **({"continues_session": True} if continues_session else {}),
        **encoded("payload", payload),
        **({} if key is None else encoded("key", arguments.text(key, "key"))),
    }

    def tell(_: int, message: Text) -> None:
        progress(message)

    return Job(fields, tell, lambda _: cancelled() if callable(cancelled) else cancelled)
