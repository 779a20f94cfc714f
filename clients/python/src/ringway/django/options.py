"""The ``OPTIONS`` of a backend in the setting ``TASKS``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ringway.core import arguments
from ringway.errors import InvalidArgument
from ringway.network.settings import is_encrypted, token_of, variable

CONNECTION = (
    *("address", "token", "token_file", "tls", "ca", "cert", "key"),
    *("timeout", "connect_timeout", "heartbeat", "idle"),
)
"""The arguments of :func:`ringway.connect`."""
OWN = ("retries", "on_commit", "track", "prefix", "imports")
_QUEUE_NAME = re.compile("[A-Za-z0-9._/-]{1,250}")
"""A name leaves room for ``.dead``."""


@dataclass(frozen=True, slots=True)
class Options:
    """Checked options. docs/django.md explains them."""

    connection: tuple[tuple[str, Any], ...] = field(repr=False)
    """These may have a token."""
    retries: int
    on_commit: bool | str | None
    track_seconds: float
    prefix: str
    imports: tuple[str, ...]

    def queue(self, name: str) -> str:
        """The server's name for a queue of Django."""
        if not _QUEUE_NAME.fullmatch(whole := f"{self.prefix}{name}"):
            raise InvalidArgument(
                f"{whole!r} is no name of a queue: use up to 250 letters, digits and ._-/"
            )
        return whole


def read_options(given: Mapping[str, Any]) -> Options:
    """Checks options. :class:`ringway.InvalidArgument` names a wrong one."""
    if unknown := sorted(map(str, given.keys() - {*CONNECTION, *OWN})):
        raise InvalidArgument(
            f"there is no option {unknown[0]!r}: use {', '.join(CONNECTION + OWN)}"
        )
    on_commit, imports = given.get("on_commit"), given.get("imports", ())
    if not isinstance(on_commit, bool | str | None):
        raise InvalidArgument(f"on_commit is {on_commit!r}: pass True, False or a database's alias")
    if isinstance(imports, str) or not isinstance(imports, Iterable):
        raise InvalidArgument(f"imports is {imports!r}: pass a list of the names of modules")
    return Options(
        tuple(_connection(given).items()),
        arguments.whole(given.get("retries", 0), "retries", arguments.U32 - 1),
        on_commit,
        arguments.milliseconds(given.get("track", "1d"), "track", arguments.U64) / 1000,
        arguments.name(given.get("prefix", ""), "prefix"),
        tuple(arguments.name(module, "a module in imports") for module in imports),
    )


def _connection(given: Mapping[str, Any]) -> dict[str, Any]:
    """With an address, ``connect`` reads no variable. But settings often have the address and leave
    the secrets to the environment, as the flags of the pool do."""
    found = {name: given[name] for name in CONNECTION if name in given}
    if not isinstance(address := found.get("address"), str):
        return found
    names = ["tls"]
    if found.get("token") is None and found.get("token_file") is None and not token_of(address):
        names += "token", "token_file"
    tls = variable("TLS") if found.get("tls") is None else found["tls"]
    if is_encrypted(address) if tls is None else arguments.switch(tls, "tls"):
        names += "ca", "cert", "key"
    unset = (name for name in names if found.get(name) is None)
    return found | {name: value for name in unset if (value := variable(name.upper()))}
