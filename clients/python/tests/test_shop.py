"""Follows docs/shop.md as a new user would: saves its files, and runs its commands in one shell."""

from __future__ import annotations

import faulthandler
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from pools import PACKAGE
from server import MANUAL, PROGRAM, free_port, serving

import ringway

PAGE = (MANUAL / "docs/shop.md").read_text()
BLOCKS: list[tuple[str, str, str]] = re.findall(r"^```(\w+) ?(\S*)\n(.*?)^```", PAGE, re.M | re.S)


def save_files(folder: Path) -> None:
    for kind, name, text in BLOCKS:
        if kind == "python":
            assert f"as `{name}`" in PAGE
            (folder / name).write_text(text)


def run_commands(folder: Path) -> str:
    """Runs the commands with a free port in place of the default. Returns their output."""
    (folder / "bin").mkdir()
    (folder / "bin/ringway").symlink_to(Path(PROGRAM).resolve())
    address = f"127.0.0.1:{free_port()}"
    variables = {
        "PATH": f"{folder}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": PACKAGE,
        "RINGWAY_ADDRESS": address,
        "RINGWAY_LISTEN": address,
        "RINGWAY_SHARDS": "2",
        "RINGWAY_CONNECT_TIMEOUT": "40s",
    }
    command = ["bash", "-eu", "-c", "".join(text for kind, _, text in BLOCKS if kind == "sh")]
    with (folder / "shell.log").open("a") as log:
        shell = subprocess.Popen(
            command, cwd=folder, env=variables, stdout=log, stderr=log, start_new_session=True
        )
    try:
        assert shell.wait(240) == 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
        print(*(log.read_text() for log in folder.glob("*.log")))
    return (folder / "shell.log").read_text()


def test_the_page_builds_the_shop(tmp_path: Path) -> None:
    faulthandler.cancel_dump_traceback_later()  # a busy host needs more than the usual limit
    save_files(tmp_path)
    printed = run_commands(tmp_path)
    shown = [text for kind, name, text in BLOCKS if (kind, name) == ("text", "")]
    for text in [*shown, "booking the parcel", "the carrier does not answer", "1 passed"]:
        assert text in printed
    rush = re.search(r"TRACK-8 after \d+ of 50\nall after (\d+) s", printed)
    assert rush and int(rush[1]) >= 5
    flags = "--data", str(tmp_path / "data")
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        shop, carrier, [nightly] = client.open("shop"), client.open("carrier"), client.schedules()
        assert shop.job(str(nightly.last_id)).state() in ("done", "running", "waiting")
        assert shop.job("remind-7").state() == "cancelled"
        assert carrier.job("parcel-7").result(0) == b'"TRACK-7"'
        assert carrier.controls().rate == "10/s"
        with build_opener(ProxyHandler({})).open(f"http://{address}/") as page:
            assert page.status == 200
