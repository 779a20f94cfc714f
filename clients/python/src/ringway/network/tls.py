"""How a client encrypts its connections, and what to do if that fails."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn
from weakref import WeakKeyDictionary

from ringway.errors import ConnectFailed, InvalidArgument

Path = str | os.PathLike[str]

_UNKNOWN = (
    "is from an unknown authority; name the file of that authority with `ca`, and put intermediate "
    "certificates into the server's file"
)
_NAME = "is for other names; connect to one of these, or issue a certificate with this name"
# What is wrong with the server's certificate, by OpenSSL's X509_V_ERR_ codes.
_FAULTS = {
    7: "is not signed by the trusted authority of that name; name its current file with `ca`",
    9: "is not yet valid; wait, or correct the clock of this host",
    10: "has expired; renew it, or correct the clock of this host",
    26: "is for another purpose; issue one with the extendedKeyUsage serverAuth and CA:FALSE",
    **dict.fromkeys([2, 18, 19, 20, 21], _UNKNOWN),
    **dict.fromkeys([62, 64], _NAME),
}
_REFUSES = "the server refuses the certificate of this client: "
_STRANGE = _REFUSES + "it is from an unknown authority; use one of the server's --client-ca"
_ODD = _REFUSES + "it may be that of an authority, or damaged; the server's --log info says more"
# By the end of OpenSSL's name for an alert of the server.
_ALERTS = {
    "CERTIFICATE_REQUIRED": "the server requires a client certificate; pass `cert` and `key`",
    "CERTIFICATE_EXPIRED": _REFUSES + "it has expired or is not yet valid; renew it",
    "UNSUPPORTED_CERTIFICATE": _REFUSES + "it needs the extendedKeyUsage clientAuth",
    "UNKNOWN_CA": _STRANGE,
    "DECRYPT_ERROR": _STRANGE,
    "BAD_CERTIFICATE": _ODD,
    "CERTIFICATE_UNKNOWN": _ODD,
}


@dataclass(slots=True)
class _Files:
    """The files of a context, so that :func:`current` can follow them."""

    paths: tuple[str | None, ...]
    versions: list[object]
    renewed: ssl.SSLContext | None = None


_files: WeakKeyDictionary[ssl.SSLContext, _Files] = WeakKeyDictionary()


def context(ca: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    """Trusts the authorities in the file ``ca``, or else those that the host trusts.

    ``cert`` and ``key`` are the files of this client's own certificate, if the server asks for one.
    """
    return _load(*(os.path.abspath(path) if path else None for path in (ca, cert, key)))


def current(first: ssl.SSLContext) -> ssl.SSLContext:
    """The context for a new connection: that of the last files that could be used."""
    if (files := _files.get(first)) is None:
        return first
    if _versions(files.paths) != _files[files.renewed or first].versions:
        # Only one file of a pair may be new so far.
        with suppress(InvalidArgument):
            files.renewed = _load(*files.paths)
    return files.renewed or first


def _versions(files: tuple[str | None, ...]) -> list[object]:
    versions: list[object] = []
    for path in filter(None, files):
        with suppress(OSError):
            found = os.stat(path)
            versions.append((found.st_ino, found.st_size, found.st_ctime_ns))
    return versions


def _load(ca: str | None, cert: str | None, key: str | None) -> ssl.SSLContext:
    def no_password() -> NoReturn:
        # OpenSSL would ask at the terminal.
        remedy = "decrypt it with `openssl pkey`, or pass a context of your own as `tls`"
        raise _unusable(key or cert, f"the key is encrypted with a password; {remedy}")

    versions = _versions((ca, cert, key))
    try:
        made = ssl.create_default_context(cafile=ca)
    except (OSError, ValueError) as error:
        raise _fault(ca, "CERTIFICATE") or _unusable(ca, f"{error}; copy it again") from error
    if key and not cert:
        raise _unusable(key, "a private key needs a certificate; pass `cert` as well")
    try:
        if cert:
            made.load_cert_chain(cert, key, no_password)
    except InvalidArgument:
        raise
    except (OSError, ValueError) as error:
        fault = _fault(cert, "CERTIFICATE") or _fault(key or cert, "PRIVATE KEY")
        why = f"{error}; copy both files again"
        if "MISMATCH" in str(error) or "NO_CERTIFICATE_ASSIGNED" in str(error):
            why = f"it does not belong to {cert}; use the key for which that was issued"
        raise fault or _unusable(key or cert, why) from error
    _files[made] = _Files((ca, cert, key), versions)
    return made


def _fault(path: str | None, label: str) -> InvalidArgument | None:
    """Why a file has no section of PEM with this label; None if it has one."""
    try:
        with open(path or "", "rb") as file:
            content = file.read()
    except OSError as error:
        return _unusable(path, f"{error.strerror}; check the path, and that this user may read it")
    if f"{label}-----".encode() in content:
        return None
    if content.startswith(b"\x30") and b"\x02" in content:
        command = "x509" if label == "CERTIFICATE" else "pkey"
        return _unusable(
            path, f"it is in DER form; convert it with `openssl {command} -inform der`"
        )
    return _unusable(path, f"it has no {label.lower()} in PEM form; name the file that has one")


def _unusable(path: str | None, why: str) -> InvalidArgument:
    return InvalidArgument(f"{path} cannot be used: {why}")


def explain(error: BaseException) -> str:
    """The cause of an error of the module ``ssl``, and its remedy."""
    reason = getattr(error, "reason", None) or ""
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "the server does not speak TLS; connect without it, or give the server --cert"
    if isinstance(error, ssl.SSLCertVerificationError):
        other = f"is refused ({error.verify_message}); issue a new one"
        return f"TLS failed: the certificate of the server {_FAULTS.get(error.verify_code, other)}"
    return f"TLS failed: {_ALERTS.get(reason.partition('_ALERT_')[2], error)}"


def failure(address: str, error: OSError | ValueError) -> ConnectFailed:
    """Why no encrypted connection to this address could be made."""
    return ConnectFailed(f"{address}: {explain(error)}")
