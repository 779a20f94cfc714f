"""Fixtures: a server, and unique names for queues."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

pytest.register_assert_rewrite("cases_control", "cases_messages", "cases_queues", "steps")

from server import Proxy, serving  # noqa: E402

_numbers = count()


@pytest.fixture(scope="session")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A server that all tests share which do not stop it."""
    folder: Path = tmp_path_factory.mktemp("server")
    with serving(folder) as where:
        yield where


@pytest.fixture(scope="session")
def one_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A second server, whose connections and handoffs the tests of shortcuts count."""
    with serving(tmp_path_factory.mktemp("one-port")) as where:
        yield where


@pytest.fixture
def proxy(one_port: str) -> Iterator[Proxy]:
    """A proxy to that server, which can break connections."""
    proxy = Proxy(one_port)
    yield proxy
    proxy.close()


@pytest.fixture
def direct(monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests wait for the connection to their shard, even if a busy host makes that slow."""
    monkeypatch.setattr("ringway.network.shortcut.GIVEN_SECONDS", 60)


@pytest.fixture
def name() -> str:
    """A queue's name that no other test uses."""
    return f"test-{next(_numbers)}"


@pytest.fixture
def interrupts() -> Iterator[None]:
    """The program that started the tests may have blocked signals."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)
