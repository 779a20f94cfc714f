"""A real PostgreSQL server on a Unix socket."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pools import PATIENCE
from server import until


class Postgres:
    """A new cluster in a folder, with the user ``test`` and the database ``postgres``."""

    def __init__(self, folder: str) -> None:
        debian = ":".join(map(str, Path("/usr/lib/postgresql").glob("*/bin")))
        initdb = shutil.which("initdb", path=f"{debian}:{os.environ['PATH']}")
        assert initdb, "PostgreSQL is missing: run scripts/setup.sh python"
        self.folder = folder
        self.where = f"host={folder} port=5432 user=test dbname=postgres"
        self._programs = Path(initdb).resolve().parent
        self._how: dict[str, Any] = {"cwd": folder, "env": {"LC_ALL": "C"}}
        self._server: subprocess.Popen[bytes] | None = None
        if os.getuid() == 0:  # the server refuses to run as root
            user = pwd.getpwuid(65534)
            os.chown(folder, user.pw_uid, user.pw_gid)
            self._how |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        create = [initdb, "--no-sync", "--auth=trust", "--username=test", "-E", "UTF8", "data"]
        subprocess.run(create, check=True, **self._how)

    def start(self) -> None:
        serve = [str(self._programs / "postgres"), "-D", "data", "-F", "-k", self.folder, "-h", ""]
        server = self._server = subprocess.Popen(serve, **self._how)
        ask = [str(self._programs / "pg_isready"), "-q", "-d", self.where]
        until(lambda: server.poll() is not None or subprocess.call(ask) == 0, PATIENCE, pause=0.05)
        assert server.poll() is None, "the database server has ended"

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Ends all connections and the server. SIGQUIT does that without a checkpoint."""
        if self._server:
            self._server.send_signal(how)
            self._server.wait()


@pytest.fixture(name="database", scope="module")
def database_fixture() -> Iterator[Postgres]:
    # Other users cannot enter the folders of pytest.
    with tempfile.TemporaryDirectory() as folder:
        database = Postgres(folder)
        try:
            database.start()
            yield database
        finally:
            database.stop(signal.SIGQUIT)
