"""The last commit is installed from a git URL, as the README says, and runs its first queue."""

from server import ROOT
from test_dist import first_queue, run


def test_cargo_installs_the_program(tmp_path):
    run(tmp_path, "cargo", "install", "--locked", "--git", ROOT.as_uri(), "ringway", "--root=.")
    commit = run(ROOT, "git", "rev-parse", "HEAD")[:12]
    assert commit in run(tmp_path, "bin/ringway", "--version")
    assert first_queue(tmp_path / "bin", tmp_path) == "1\n2\n3\n1000\n"
