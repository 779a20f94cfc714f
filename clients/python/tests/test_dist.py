"""What ``make dist`` builds is installed outside the checkout, and runs the README's first queue.

These tests are here because this environment has the tools that build a wheel.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from server import PROGRAM, ROOT, serving

# Finds the server at the port that it has chosen.
PRELUDE = """
trap 'kill $(jobs -p) 2>&- || true' EXIT
export RINGWAY_LISTEN=127.0.0.1:0 RINGWAY_SHARDS=1 RINGWAY_PORT_FILE=$PWD/port
started() { until [[ -s port ]]; do sleep 0.1; done; export RINGWAY_ADDRESS=$(<port); rm port; }
"""
PRIVATE = [
    "private.md",
    "deploy/secrets/private-key.pem",
    "deploy/private.env",
    "docs/private.txt",
    "scripts/private.sh",
    "clients/python/src/ringway/private.env",
    "crates/tls/private.toml",
]


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    plain = {name: it for name, it in os.environ.items() if not name.startswith("RINGWAY")}
    return subprocess.check_output(command, cwd=folder, env=plain | variables, text=True)


def plant(folder: Path, names: list[str]) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()


def copy_sources(source: Path, folder: Path) -> set[Path]:
    """Copies the files that are packed, and the scripts. Returns the names of the former."""
    folder.mkdir(exist_ok=True)
    run(folder, source / "scripts/packed.sh", ".")
    packed = {it.relative_to(folder) for it in folder.rglob("*")}
    shutil.copytree(source / "scripts", folder / "scripts", dirs_exist_ok=True)
    return packed


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if built := os.environ.get("BUILT_DIST"):  # by `make release-check`
        return Path(built)
    source = tmp_path_factory.mktemp("source")
    copy_sources(ROOT, source)
    run(source, "git", "init", "--quiet")
    run(source, "git", "add", "--force", ".")
    plant(source, [*PRIVATE, "docs/private.md", "clients/python/src/ringway/private.py"])
    folder = tmp_path_factory.mktemp("dist")
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    run(folder, source / "scripts/dist.sh", PROGRAM=str(PROGRAM), DIST=".", LEVEL="1", PATH=path)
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


def test_only_tracked_files_are_packed(dist: Path) -> None:
    archive = run(dist, "tar", "-tvf", *dist.glob("*.tar.gz"))
    package = run(dist, "dpkg-deb", "--contents", *dist.glob("*.deb"))
    with zipfile.ZipFile(next(dist.glob("*.whl"))) as wheel:
        assert "/private" not in " ".join([archive, package, *wheel.namelist()])
    for listing in (archive, package):
        scripts = re.findall(r"-rwxr-xr-x .*/scripts/(.+)", listing)
        assert sorted(scripts) == ["load.sh", "tune-shards.sh"]
        assert sorted(re.findall(r"/scripts/k6/(.+)", listing)) == ["grpc.js", "http.js", "plan.js"]
        assert "/proto/ringway/v1/queue.proto" in listing, "grpc.js loads it"


def test_sources_without_git_give_the_same_files(tmp_path: Path) -> None:
    tracked = copy_sources(ROOT, tmp_path / "source")
    plant(tmp_path / "source", PRIVATE)
    assert copy_sources(tmp_path / "source", tmp_path / "packed") == tracked, "see packed.sh"


def test_an_image_is_built_from_the_sources_alone(tmp_path: Path) -> None:
    first, *allowed = re.findall(r"(?m)^[^#\n].*", (ROOT / ".dockerignore").read_text())
    assert first == "*"

    def context(folder: Path) -> set[Path]:
        return {it.resolve() for line in allowed for it in folder.glob(line.removeprefix("!"))}

    plant(tmp_path, PRIVATE)
    assert not context(tmp_path)
    files = context(ROOT)
    assert all(it.is_file() for it in files), "a folder would bring all that is in it"
    for file in files:
        if file.suffix == ".rs" and "tests" not in file.relative_to(ROOT).parts:
            for name in re.findall(r'include\w*!\("([^"]+)"\)', file.read_text()):
                # Only tests read the manual, and the image has no benchmark suite.
                is_needed = not name.endswith(".md") and ROOT / "bench/src" not in file.parents
                assert not is_needed or (file.parent / name).resolve() in files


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
    version = run(tmp_path, PROGRAM, "--version").split()[1]
    assert wheel.name.startswith(f"ringway-{version}-")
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
