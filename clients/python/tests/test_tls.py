"""Connections over TLS."""

from __future__ import annotations

import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from operating import finished
from pools import Pool
from server import PROGRAM, serving, until

import ringway


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certs")
    subprocess.run([PROGRAM, "cert", "dev", folder], check=True, stdout=subprocess.DEVNULL)
    (folder / "token").write_text("sesame@home\r\n")
    return folder


@pytest.fixture
def address(files: Path, tmp_path: Path) -> Iterator[str]:
    flags = ["--cert", files / "server.pem", "--key", files / "server-key.pem"]
    flags += ["--token-file", files / "token"]
    with serving(tmp_path, *map(str, flags)) as address:
        yield address


def test_messages_pass_in_both_directions(files: Path, address: str) -> None:
    url = f"ringways://sesame%40home@{address}"
    with ringway.connect(url, ca=files / "ca.pem") as client:
        jobs = client.declare("jobs")
        for _ in range(10):
            jobs.put_many([b"x" * 50_000] * 20)
        assert sum(map(len, map(finished, jobs.consume(idle=0.1)))) == 10_000_000


def test_a_context_and_a_token_file_are_taken(files: Path, address: str) -> None:
    context = ssl.create_default_context(cafile=files / "ca.pem")
    with ringway.connect(address, tls=context, token_file=files / "token") as client:
        client.ping()


@pytest.mark.parametrize(
    ("url", "named", "error", "text"),
    [
        ("ringways://a@{}", "ca.pem", ringway.Unauthorized, "token"),
        ("ringways://a@{}", None, ringway.ConnectFailed, "TLS failed: .*certificate"),
        ("{}", None, ringway.UnsupportedVersion, "TLS alone"),
    ],
)
def test_an_error_names_the_cause(
    files: Path, address: str, url: str, named: str | None, error: type[Exception], text: str
) -> None:
    ca = files / named if named else None
    with (
        ringway.connect(url.format(address), ca=ca) as client,
        pytest.raises(error, match=text) as raised,
    ):
        client.ping()
    assert "a@" not in str(raised.value)


def test_a_server_without_tls_is_named(files: Path, tmp_path: Path) -> None:
    with serving(tmp_path) as address:
        client = ringway.connect(address, tls=True, ca=files / "ca.pem")
        with client, pytest.raises(ringway.ConnectFailed, match="does not speak TLS"):
            client.ping()


def test_wrong_files_are_refused_at_once(files: Path) -> None:
    with pytest.raises(ringway.InvalidArgument, match="cannot be used"):
        ringway.connect("ringways://localhost", ca=files / "none.pem")


def test_certificates_without_tls_are_refused() -> None:
    # Otherwise the token would be sent in plain text.
    with pytest.raises(ringway.InvalidArgument, match="no TLS"):
        ringway.connect("localhost", ca="ca.pem", token="secret")


def test_a_user_is_told_which_permission_is_missing(tmp_path: Path) -> None:
    users = tmp_path / "users.toml"
    make = [str(PROGRAM), "token", "--users", str(users), "create"]
    tokens = {}
    for name, *flags in (["shop", "--put", "orders"], ["boss", "--administer", "*"]):
        tokens[name] = subprocess.check_output([*make, name, *flags], text=True).strip()
    with serving(tmp_path, "--users", str(users)) as address:
        with ringway.connect(address, token=tokens["boss"]) as boss:
            boss.declare("orders")
        with ringway.connect(f"ringway://{tokens['shop']}@{address}") as shop:
            orders = shop.open("orders")
            orders.put(b"one")
            with pytest.raises(ringway.Forbidden, match="'take'"):
                orders.take()
            with pytest.raises(ringway.Forbidden, match="no permission"):
                shop.open("secret").put(b"one")
            subprocess.run([PROGRAM, "token", "--users", users, "revoke", "shop"], check=True)
            with pytest.raises(ringway.Unauthorized):
                end = time.monotonic() + 30
                while time.monotonic() < end:
                    # A put that is under way when the connection ends has an unknown result.
                    with suppress(ringway.ConnectionLost):
                        orders.put(b"two")


def test_files_that_cannot_be_used_are_explained(files: Path, tmp_path: Path) -> None:
    cert, key = files / "client.pem", files / "client-key.pem"
    der, encrypted = tmp_path / "der", tmp_path / "encrypted"
    der.write_bytes(ssl.PEM_cert_to_DER_cert(cert.read_text()))
    encrypt = ["openssl", "pkey", "-aes128", "-passout", "pass:secret"]
    encrypted.write_bytes(subprocess.check_output([*encrypt, "-in", key]))
    for given, text in [
        ((der, None, None), "DER form"),
        ((None, der, key), "DER form"),
        ((None, cert, None), "no private key"),
        ((None, cert, encrypted), "encrypted with a password"),
        ((None, cert, files / "server-key.pem"), "does not belong"),
    ]:
        with pytest.raises(ringway.InvalidArgument, match=text):
            ringway.connect("ringways://localhost", ca=given[0], cert=given[1], key=given[2])


def test_a_client_is_told_about_its_certificate_and_follows_its_renewal(
    files: Path, tmp_path: Path
) -> None:
    own, ca = tmp_path / "own", files / "ca.pem"
    subprocess.run([PROGRAM, "cert", "dev", own], check=True, stdout=subprocess.DEVNULL)
    cert, key = own / "client.pem", own / "client-key.pem"
    flags = ["--cert", files / "server.pem", "--key", files / "server-key.pem", "--client-ca", ca]
    with serving(tmp_path, *map(str, flags)) as address:
        # A client that still writes when the server ends the connection may not read why.
        with (
            ringway.connect(address, tls=True, ca=ca) as client,
            pytest.raises(ringway.ConnectFailed, match="client certificate"),
        ):
            client.ping()
        with ringway.connect(address, tls=True, ca=ca, cert=cert, key=key) as client:
            for path in (cert, key):
                with pytest.raises(ringway.ConnectFailed, match="--client-ca"):
                    client.ping()
                path.write_bytes((files / path.name).read_bytes())
            client.ping()


def test_a_client_and_a_pool_follow_their_token_file(tmp_path: Path) -> None:
    token, users = tmp_path / "token", f"--users={tmp_path}/users.toml"

    def command(*words: str) -> bytes:
        return subprocess.check_output([PROGRAM, "token", *words, users])

    def is_refused() -> bool:
        with suppress(ringway.Unauthorized), ringway.connect(address, token=earlier) as other:
            other.ping()
            return False
        return True

    earlier = command("create", "app", "--put=*", "--take=*", "--administer=*").strip()
    token.write_bytes(earlier)
    with serving(tmp_path, users) as address, ringway.connect(address, token_file=token) as client:
        pool = Pool(client, address, "jobs", tmp_path)
        pool.start("def handle(job):\n    return job.payload\n", f"--token-file={token}")
        try:
            assert pool.ask(b"before") == b"before"
            token.write_bytes(command("rotate", "app"))
            command("revoke", "app", "--earlier")
            until(is_refused)
            assert pool.ask(b"after") == b"after"
        finally:
            pool.stop()
