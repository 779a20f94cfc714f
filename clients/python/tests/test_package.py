"""The package can be built from a checkout and from its source archive, and has its licences."""

from __future__ import annotations

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from server import ROOT

LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"]
PACKAGE = ROOT / "clients" / "python"


def build(source: Path, folder: Path) -> tuple[Path, Path]:
    """The source archive and the wheel; the wheel is built from the archive."""
    command = [
        sys.executable,
        "-m",
        "build",
        "--no-isolation",
        "--outdir",
        str(folder),
        str(source),
    ]
    subprocess.run(command, check=True, capture_output=True)
    [archive], [wheel] = folder.glob("*.tar.gz"), folder.glob("*.whl")
    return archive, wheel


@pytest.mark.parametrize("name", LICENCES)
def test_the_licences_are_those_of_the_project(name: str) -> None:
    assert (PACKAGE / name).read_bytes() == (ROOT / name).read_bytes()


def test_building(tmp_path: Path) -> None:
    archive, _ = build(PACKAGE, tmp_path / "first")
    subprocess.run(["tar", "-xf", archive, "-C", tmp_path], check=True)
    unpacked = tmp_path / archive.name.removesuffix(".tar.gz")
    assert sorted(path.name for path in unpacked.glob("LICENSE-*")) == LICENCES
    _, wheel = build(unpacked, tmp_path / "second")
    with zipfile.ZipFile(wheel) as files:
        names = files.namelist()
        [metadata] = [name for name in names if name.endswith("/METADATA")]
        stated = files.read(metadata).decode()
    assert sorted(name.split("/")[-1] for name in names if "/licenses/" in name) == LICENCES
    assert "License-Expression: MIT OR Apache-2.0" in stated
    assert {"ringway/py.typed", "ringway/blocking/client.py"} <= set(names)
    command = [sys.executable, "-S", "-c", "import ringway; print(ringway.__file__)"]
    found = subprocess.run(command, env={"PYTHONPATH": str(wheel)}, capture_output=True, check=True)
    assert str(wheel) in found.stdout.decode()
