"""Runs the Go program of commit f51c540f against a server."""

import subprocess
from pathlib import Path

from shell import serve

serve()
subprocess.run(["go", "run", "."], cwd=Path(__file__).with_name("go"), check=True)
