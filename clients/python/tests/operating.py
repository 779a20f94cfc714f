"""The server as an operator sees it: commands, HTTP and metrics."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest
from pools import PATIENCE
from server import PROGRAM, until

import ringway
from ringway.blocking.source import Source


def command(address: str, *words: str) -> str:
    """The output of a command that succeeds."""
    line = [PROGRAM, *words, "--address", address]
    done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    return done.stdout


def http(address: str, method: str, path: str, body: object = None) -> tuple[int, Any]:
    """The status and the body of a response, which is decoded if it is JSON."""
    with closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        text, is_json = response.read().decode(), "json" in response.getheader("content-type", "")
        return response.status, json.loads(text) if is_json else text


def metric(address: str, name: str, **labels: str) -> float | None:
    """The value of a metric, or None if it is absent."""
    series = name + "{" + ",".join(f'{label}="{it}"' for label, it in labels.items()) + "} "
    lines = http(address, "GET", "/metrics")[1].splitlines()
    return next((float(it.removeprefix(series)) for it in lines if it.startswith(series)), None)


def wait_for_metric(address: str, name: str, value: float | None, **labels: str) -> None:
    """Waits until a metric has this value, or with None until it is absent."""
    until(
        lambda: metric(address, name, **labels) == value,
        PATIENCE,
        lambda: f"{name} {labels} is {metric(address, name, **labels)}, not {value}",
        pause=0.1,
    )


def take(queue: Source) -> ringway.Message:
    """The next message, under a lease that outlasts the test."""
    taken: list[ringway.Message] = []

    def has_one() -> bool:
        taken.extend(queue.take(wait=1, lease=600))
        return bool(taken)

    until(has_one, PATIENCE, lambda: f"{queue} delivers no message")
    return taken[0]


@pytest.fixture(name="client")
def client_fixture(address: str) -> Iterator[ringway.Client]:
    """A client of the shared server."""
    with ringway.connect(address) as client:
        yield client


def finished(message: ringway.Message) -> bytes:
    """Acknowledges a message, and returns its payload."""
    with message:
        return message.payload
