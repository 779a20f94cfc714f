"""What ``make dist`` builds is installed outside the checkout, and runs the README's first queue.

These tests are here because this environment has the tools that build a wheel.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from server import PROGRAM, ROOT, serving

# Finds the server at the port that it has chosen.
PRELUDE = """
trap 'kill $(jobs -p) 2>&- || true' EXIT
export RINGWAY_LISTEN=127.0.0.1:0 RINGWAY_SHARDS=1 RINGWAY_PORT_FILE=$PWD/port
started() { until [[ -s port ]]; do sleep 0.1; done; export RINGWAY_ADDRESS=$(<port); rm port; }
"""


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    plain = {name: it for name, it in os.environ.items() if not name.startswith("RINGWAY")}
    return subprocess.check_output(command, cwd=folder, env=plain | variables, text=True)


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("dist")
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    run(folder, ROOT / "scripts/dist.sh", PROGRAM=str(PROGRAM), DIST=".", LEVEL="1", PATH=path)
    return folder


def first_queue(programs: Path, folder: Path) -> str:
    section = (ROOT / "README.md").read_text().partition("## A first queue")[2]
    lines = section.partition("```sh\n")[2].partition("```")[0].splitlines()
    lines = [line for line in lines if not line.startswith("cargo ")]
    script = "\n".join(line + "\nstarted" * line.startswith("ringway serve") for line in lines)
    shell = ["timeout", "120", "bash", "-meuo", "pipefail", "-c", f"{PRELUDE}{script}\nwait"]
    return run(folder, *shell, PATH=f"{programs}:/usr/bin:/bin")


def test_each_file_has_its_checksum(dist: Path) -> None:
    assert run(dist, "sha256sum", "--check", "SHA256SUMS").count("\n") == 3


def test_the_archive(dist: Path, tmp_path: Path) -> None:
    run(tmp_path, "tar", "-xf", *dist.glob("*.tar.gz"))
    [folder] = tmp_path.iterdir()
    assert first_queue(folder, tmp_path) == "1\n2\n3\n1000\n"


def test_the_debian_package(dist: Path, tmp_path: Path) -> None:
    root = tmp_path / "root"
    (root / "var/lib/dpkg").mkdir(parents=True)
    dpkg = ["dpkg", f"--root={root}", "--log=log", "--force-script-chrootless,not-root"]
    path = "/usr/bin:/bin:/usr/sbin:/sbin"
    run(tmp_path, *dpkg, "--install", *dist.glob("*.deb"), PATH=path)
    assert first_queue(root / "usr/bin", tmp_path) == "1\n2\n3\n1000\n"
    for unit in ("ringway.service", "ringway-work@.service"):
        assert "ExecStart=/usr/bin/ringway " in (root / "usr/lib/systemd/system" / unit).read_text()
    run(tmp_path, *dpkg, "--purge", "ringway", PATH=path)
    assert not list(root.glob("**/*ringway*"))


def test_the_wheel(dist: Path, tmp_path: Path) -> None:
    install = ["-m", "pip", "install", "--quiet", "--no-index", "--no-compile", "--target", "site"]
    [wheel] = dist.glob("*.whl")
    run(tmp_path, sys.executable, *install, wheel)
    version = wheel.name.split("-")[1]
    with serving(tmp_path) as address:
        program = f"""
import ringway
assert ringway.__version__ == "{version}"
with ringway.connect("{address}") as client:
    jobs = client.declare("jobs")
    jobs.put(b"hello")
    print(next(iter(jobs.consume())).payload)
"""
        assert run(tmp_path, sys.executable, "-S", "-c", program, PYTHONPATH="site") == "b'hello'\n"
