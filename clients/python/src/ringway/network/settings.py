"""The settings of a client."""

from __future__ import annotations

import ipaddress
import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ringway.errors import InvalidArgument

if TYPE_CHECKING:
    import ssl

DEFAULT_PORT = 7311
_SCHEMES = ("ringway", "tcp", "http")
_SCHEMES_OF_TLS = ("ringways", "tls", "https")


@dataclass(frozen=True)
class Settings:
    """The server's address, and the client's timeouts in seconds."""

    address: str = f"127.0.0.1:{DEFAULT_PORT}"
    """``host:port``, ``host``, or ``[v6]:port``. ``ringway://`` may precede it, or ``ringways://``
    for TLS, and ``token@`` after these. Commas separate the hosts of a cluster."""
    token: bytes = field(default=b"", repr=False)
    """The token with which the server was started, if any."""
    timeout: float = 30
    """The timeout of calls without their own, in addition to the time that the server is asked to
    wait."""
    connect_timeout: float = 10
    """The timeout of one attempt to connect, including the greeting."""
    heartbeat: float = 0
    """The time without data after which the client sends a ping; 0 for the server's own
    interval, or for 2 s with several hosts."""
    idle: float = 60
    """The time without requests after which a connection is closed. The next request opens another
    one."""
    tls: ssl.SSLContext | None = None
    """How connections are encrypted; None for plain ones."""
    token_file: str | os.PathLike[str] | None = None
    """The file from which ``token`` was read."""

    def current_token(self) -> bytes:
        """The token for a new connection, so that a running program follows a rotation."""
        if self.token_file is not None:
            # The file may be missing or empty while it is replaced.
            with suppress(OSError, InvalidArgument):
                return read_token(self.token_file).encode()
        return self.token

    def __post_init__(self) -> None:
        # Errors name the address, so it must not keep a token.
        object.__setattr__(self, "address", self.address.rpartition("@")[2])


def variable(name: str) -> str | None:
    """A variable of the environment. An empty one counts as not set."""
    return os.environ.get(f"RINGWAY_{name}") or None


def missing_token() -> str:
    """The end of the error for a client without a token."""
    unread = [f"RINGWAY_{name}" for name in ("TOKEN", "TOKEN_FILE") if variable(name)]
    why = f", since {unread[0]} is not read if an address is passed" if unread else ""
    return f"; the client has sent none{why}: pass token or token_file"


def is_encrypted(address: str) -> bool:
    """Whether the scheme of an address stands for TLS."""
    return address.strip().partition("://")[0].lower() in _SCHEMES_OF_TLS


def token_of(address: str) -> str:
    """The token in a URL such as ``ringways://token@host``; empty if there is none."""
    from urllib.parse import unquote

    _, found, rest = address.partition("://")
    return unquote(rest.rpartition("@")[0]) if found else ""


def masked(address: str) -> str:
    """An address for an error. It may be wrong in any way, so each part that could have been meant
    as a token is hidden: the text before the last ``@``, and a query."""
    front, at, rest = address.rpartition("@")
    scheme = re.match(r"\s*\w+://", front)
    if re.search(r"[?&;]token=", front, re.IGNORECASE):  # the @ may be a part of that token
        rest = "***"
    hidden = f"{scheme[0] if scheme else ''}***@" if at else ""
    return hidden + re.sub("(?s)(?<=[?#=]).+", "***", rest)


def read_token(path: str | os.PathLike[str]) -> str:
    """The first line of a file."""
    with open(path, "rb") as file:
        content = file.read()
    is_wide = content.startswith((b"\xff\xfe", b"\xfe\xff"))
    try:
        token = content.decode("utf-16" if is_wide else "utf-8-sig").partition("\n")[0].rstrip("\r")
    except UnicodeDecodeError:  # its repr has the content of the file
        raise InvalidArgument(f"token_file: {path} is no text") from None
    if not token:
        raise InvalidArgument(f"token_file: the first line of {path} is empty")
    return token


def hosts_of(address: str) -> list[str]:
    """The addresses of one host each. :class:`InvalidArgument` if one is invalid."""
    hosts = [address]
    if isinstance(address, str):
        # A token may have commas.
        front, at, rest = address.rpartition("@")
        first, *others = rest.split(",")
        hosts = [front + at + first, *others]
    for host in hosts:
        host_and_port(host)
    return hosts


def host_and_port(address: str) -> tuple[str, int]:
    """Splits an address into host and port. :class:`InvalidArgument` if it is invalid."""
    if not isinstance(address, str):
        raise InvalidArgument(
            f"address is a {type(address).__name__}: pass a text like 'localhost:{DEFAULT_PORT}'"
        )
    scheme, found, rest = address.strip().rpartition("://")
    if found and scheme.lower() not in (*_SCHEMES, *_SCHEMES_OF_TLS):
        raise InvalidArgument(
            f"address is {masked(address)!r}: pass host:port, or begin it once with ringway:// or"
            " ringways://"
        )
    rest = rest.removesuffix("/").strip()
    if found:
        rest = rest.rpartition("@")[2]
    if rest.startswith("["):
        host, end, port = rest[1:].partition("]")
        host, port = host if end else "", port.strip().removeprefix(":")
    elif rest.count(":") > 1:
        host, port = _without_brackets(rest), ""
    else:
        host, _, port = rest.partition(":")
    host, port = host.strip(), port.strip()
    number = int(port or DEFAULT_PORT) if (port or "0").isdecimal() else 0
    if not 0 < number < 65536 or not host or any(one in " \t\n/?#@" for one in host):
        raise InvalidArgument(
            f"address is host:port, with a port up to 65535, not {masked(address)!r}"
        )
    return host, number


def _without_brackets(text: str) -> str:
    """An IPv6 address without a port. One whose end may be a port is refused as unclear."""
    front, _, last = text.rpartition(":")
    if _is_version_6(text) and not (len(last) > 3 and last.isdecimal() and _is_version_6(front)):
        return text
    raise InvalidArgument(
        f"address is {masked(text)!r}: write an address of IP version 6 as [::1]:port"
    )


def _is_version_6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True
