"""A project outside the checkout installs the client, and runs the first example of its page."""

from __future__ import annotations

import faulthandler
import os
import re
import shlex
import site
import subprocess
import sys
import venv
from contextlib import ExitStack
from pathlib import Path

from pools import PATIENCE
from postgres import Postgres
from server import MANUAL, PROGRAM, ROOT, free_port, serving

PAGE = (MANUAL / "docs/django.md").read_text()
SETTINGS = """
INSTALLED_APPS += ["shop"]
DATABASES["default"] = {{
    "ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "test", "HOST": {!r}
}}
"""
THROUGH_A_RESTART = """
import sys, time
from shop.tasks import welcome
def values(results):
    for result in results:
        result.refresh()
        while not result.is_finished:
            time.sleep(0.02)
            result.refresh()
    return {result.return_value for result in results}
before = [welcome.enqueue(1) for _ in range(5)]
print(values(before), flush=True)
sys.stdin.readline()
print(values([welcome.enqueue(1) for _ in range(5)] + before))
"""


def block(kind: str) -> str:
    """The first example of a kind."""
    return PAGE.partition(f"```{kind}\n")[2].partition("```")[0]


def install(folder: Path) -> Path:
    """Makes an environment with the client. It takes Django from this one, to spare a download."""
    venv.create(folder)
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    wheels = folder / "wheels"
    build = ["wheel", "--no-build-isolation", "--no-index", "--wheel-dir", str(wheels)]
    subprocess.run([*pip, *build, str(ROOT / "clients/python")], check=True)
    add = ["--python", str(folder / "bin/python"), "install", "--no-index", "--no-compile"]
    subprocess.run([*pip, *add, *map(str, wheels.iterdir())], check=True)
    [packages] = folder.glob("lib/*/site-packages")
    (packages / "shared.pth").write_text(site.getsitepackages()[0])
    return folder / "bin"


def test_the_first_example(tmp_path: Path, database: Postgres) -> None:
    faulthandler.cancel_dump_traceback_later()  # a busy host needs more than the usual limit
    programs, folder, port = install(tmp_path / "venv"), tmp_path / "project", free_port()
    folder.mkdir()
    (programs / "ringway").symlink_to(PROGRAM)
    variables = {"PATH": f"{programs}:{os.environ['PATH']}", "RINGWAY_ADDRESS": f"127.0.0.1:{port}"}

    def run(*arguments: str) -> str:
        command = [str(programs / "python"), *arguments]
        return subprocess.check_output(command, cwd=folder, env=variables, text=True, timeout=240)

    look = "import sys, ringway.testing; print('django' in sys.modules, ringway.__file__)"
    assert run("-c", look).startswith(f"False {tmp_path}")
    run("-m", "django", "startproject", "mysite", ".")
    (folder / "shop").mkdir()
    (folder / "shop/tasks.py").write_text(block("python shop/tasks.py"))
    with (folder / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS.format(database.folder) + block("python mysite/settings.py"))
    run("manage.py", "migrate")
    shell = "manage.py", "shell", "--verbosity=0", "--command"
    run(*shell, "from django.contrib.auth.models import User; User(username='ann').save()")
    [work] = re.findall(r"^(DJANGO_SETTINGS_MODULE=.* ringway work [^#&]*)", block("sh"), re.M)
    flags = "--data", str(tmp_path / "queues")

    with ExitStack() as stack, ExitStack() as server:
        server.enter_context(serving(tmp_path, *flags, port=port))
        pool = subprocess.Popen(["env", *shlex.split(work), "-n2"], cwd=folder, env=variables)
        stack.callback(pool.wait)
        stack.callback(pool.kill)
        assert run(*shell, block("python shell")) == block("text")

        command = [str(programs / "python"), *shell, THROUGH_A_RESTART]
        pipes = subprocess.PIPE
        web = subprocess.Popen(
            command, cwd=folder, env=variables, text=True, stdin=pipes, stdout=pipes
        )
        stack.enter_context(web)
        stack.callback(web.kill)
        assert web.stdin and web.stdout and web.stdout.readline() == "{'Welcome, ann'}\n"
        server.close()  # kills it
        print(file=web.stdin, flush=True)
        server.enter_context(serving(tmp_path, *flags, port=port))
        assert web.communicate(timeout=4 * PATIENCE)[0] == "{'Welcome, ann'}\n"
