"""Runs the examples of docs/python.md, in their order, as one program."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from server import MANUAL, serving

import ringway

PRINTED = {
    "docs/python.md": [
        "b'one tea' {'table': b'7'}",
        "nothing is ready",
        "1 dead letters",
        "1 queue got it",
        "[b'mail sent']",
        "b'price of tea'",
        "failed: not for sale",
        "order-7 shop-3\ndone b'sent'",
        "payload is a dict",
        "Fate.REFUSED",
        "now closed",
    ],
    "clients/python/README.md": ["b'one'"],
}
"""Text that the examples of each page print."""


def examples(page: Path, kind: str = "python") -> str:
    """The code of a page, with the line numbers of the page."""
    lines, inside = [], False
    for line in page.read_text().splitlines():
        inside = line == f"```{kind}" or (inside and line != "```")
        lines.append(line if inside and not line.startswith("```") else "")
    return "\n".join(lines)


@pytest.mark.parametrize("page", PRINTED)
def test_examples(page: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = examples(MANUAL / page)
    before = signal.getsignal(signal.SIGTERM)
    with serving(tmp_path) as address:
        exec(compile(code.replace("127.0.0.1:7311", address), page, "exec"), {})
    signal.signal(signal.SIGTERM, before)
    printed = capsys.readouterr().out
    for line in PRINTED[page]:
        assert line in printed


def test_the_producer_and_the_worker_of_the_readme(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path) as address:
        monkeypatch.setenv("RINGWAY_ADDRESS", address)
        exec(examples(MANUAL / "README.md", "python producer"), {})
        command = [sys.executable, "-uc", examples(MANUAL / "README.md", "python worker")]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as worker:
            printed = worker.stdout and worker.stdout.readline()
            worker.terminate()
    assert (printed, worker.returncode) == (b"sending to ann@example.com\n", 0)


def test_the_example_with_a_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGWAY_TOKEN", "secret")
    code = examples(MANUAL / "docs" / "python.md", "python token")
    assert "token=" in code
    with serving(tmp_path, "--token", "secret") as address:
        exec(code.replace("127.0.0.1:7311", address), {"ringway": ringway})
