#!/usr/bin/env python3
"""Writes the first group of deploy/seccomp.json: the system calls that the program and its children
make in some tests. The argument is the test program of tests/program; this needs strace."""

import json
import re
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROFILE = ROOT / "deploy/seccomp.json"
TESTS = [
    "starts_before_its_network",  # DNS
    "renewed_one_by_one",  # TLS and gRPC
    "systemd_hears",
    "each_level_survives",  # --data, and a start after a crash
    "hosts_need_the_secret",  # a cluster with users
    "a_function_answers_in_each_kind",  # pools
]


def calls_of_the_program(trace: list[str]) -> set[str]:
    """A process counts from its execve of the program on, and so do all that it starts."""
    calls = [re.match(r"(\d+) +(?:<\.\.\. )?(\w+)(.*)", line) for line in trace]
    calls = [call.groups() for call in calls if call]
    parents = {}
    for pid, name, rest in calls:
        if re.fullmatch(r"clone3?|v?fork", name) and (child := re.search(r"= (\d+)$", rest)):
            parents[child[1]] = pid
    programs, names = set(), set()
    for pid, name, rest in calls:
        if name == "execve" and re.match(r'\("[^"]*/ringway"', rest):
            programs.add(pid)
        while pid and pid not in programs:
            pid = parents.get(pid)
        if pid:
            names.add(name)
    return names


def in_lines(names: re.Match[str]) -> str:
    words = " ".join(names[1].split())
    lines = textwrap.fill(words, 100, initial_indent=" " * 8, subsequent_indent=" " * 8)
    return f'"names": [\n{lines}\n      ]'


with tempfile.NamedTemporaryFile("r", errors="replace") as log:
    strace = ["strace", "-f", "-qq", "-s0", "-e", "verbose=none", "-o", log.name]
    tests = [Path(sys.argv[1]).resolve(), "--include-ignored", "--test-threads=2", *TESTS]
    subprocess.run(strace + tests, cwd=ROOT, check=True)
    traced = calls_of_the_program(log.read().splitlines())
profile = json.loads(PROFILE.read_text())
first, runtimes, rest = profile["syscalls"]
# A call that this run has not made stays allowed: it may depend on timing.
rest["names"] = sorted({*rest["names"], *first["names"]} - traced - {*runtimes["names"]})
first["names"] = sorted(traced)
PROFILE.write_text(re.sub(r'"names": \[([^]]*)]', in_lines, json.dumps(profile, indent=2)) + "\n")
