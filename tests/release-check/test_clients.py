"""Runs the programs in the last release's tests/released with its clients and the new server.

The commands of ``ringway``, such as ``queue``, ``work`` and ``load``, stand for the Rust client.
"""

import json
import os
import shutil
import subprocess
import sys

import pytest
from releases import NEW, OLD
from server import ROOT, Server

PROGRAMS = OLD.sources / "tests/released"
WITH_OWN_SERVERS = [
    *(f"7930bb43/{name}.py" for name in ("calls", "cluster", "pools", "users", "workflows")),
    *(f"b103ce0b/{name}.py" for name in ("jobs", "schedules", "shop")),
    *(f"f51c540f/{name}.py" for name in ("operating", "rentals")),
]
MIXED = """#!/bin/sh
case $1 in serve | data | token) exec "{server}" "$@" ;; esac
exec "{client}" "$@"
"""
pytestmark = pytest.mark.parametrize(("client", "server"), [(OLD, NEW)], ids=["old client"])


@pytest.fixture(autouse=True)
def mixed(client, server, tmp_path, monkeypatch):
    """Lets commands find the clients of one release, and ``ringway serve`` the other one."""
    (program := tmp_path / "bin/ringway").parent.mkdir()
    program.write_text(MIXED.format(client=client.program, server=server.program))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(program.parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", f"{client.sources}/clients/python/src:{PROGRAMS}/7930bb43")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")


@pytest.fixture
def address(server, tmp_path, monkeypatch):
    with Server(tmp_path, program=server.program) as running:
        monkeypatch.setenv("RINGWAY_ADDRESS", running.address)
        yield running.address


def run(*command):
    subprocess.run(command, check=True, timeout=300)


@pytest.mark.parametrize("name", WITH_OWN_SERVERS)
def test_python_with_commands(name):
    run(sys.executable, PROGRAMS / name)


def test_python(address):
    run(sys.executable, PROGRAMS / "python.py", address)


def test_commands(address):
    run("bash", PROGRAMS / "commands.sh")


def test_the_checker_finds_all_promises_kept(address, client):
    command = ["ringway", "load", "--check", "--duration=5s", "--json"]
    ended = subprocess.run(command, check=False, stdout=subprocess.PIPE, timeout=600)
    report = json.loads(ended.stdout)
    # The old checker blames both servers if one of its own clients breaks the protocol, and then
    # needs more than a second to read its last replies.
    blamed = [it for it in report["violations"] if client is NEW or "within a reply" not in it]
    assert report["messages"] > 1000
    assert blamed == []


def test_go(address, client, tmp_path):
    shutil.copytree(client.sources / "clients/go", tmp_path / "clients/go")
    folder = shutil.copytree(PROGRAMS / "f51c540f/go", tmp_path / "tests/released/f51c540f/go")
    run(ROOT / "scripts/go.sh", "run", "-C", folder, ".")
