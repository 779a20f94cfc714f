"""Runs scripts/tests.sh with stand-ins for Cargo and for the tools of its probes."""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"
AT_NIGHT = (SCRIPTS.parent / "tests/at-night.txt").read_text()
SLOW = (SCRIPTS.parent / "tests/slow.txt").read_text()
DENIED = "echo 'unshare: unshare failed: Operation not permitted' >&2; exit 1"


class LeftOut(unittest.TestCase):
    def run_with(self, tools, *arguments, under=(), names=None, **variables):
        """Returns status and output. A tool is a line of shell, a real program, or missing."""
        # By default the script itself is the list of tests, so each of its patterns matches.
        variables["NAMES"] = (names or (SCRIPTS / "tests.sh").read_text()) + AT_NIGHT + SLOW
        cargo = 'case "$*" in *list*) echo "$NAMES" ;; *) echo "RAN $*" ;; esac'
        usual = dict.fromkeys(["python3", "unshare", "mount", "modprobe", "chromedriver"], ":")
        usual |= {it: Path(shutil.which(it)) for it in ["bash", "dirname", "env", "grep", "uname"]}
        with tempfile.TemporaryDirectory() as folder:
            for name, tool in {**usual, "cargo": cargo, **tools}.items():
                path = Path(folder, name)
                if isinstance(tool, Path):
                    path.symlink_to(tool)
                elif tool:
                    path.write_text(f"#!/bin/sh\n{tool}\n")
                    path.chmod(0o755)
            command = [*under, SCRIPTS / "tests.sh", *arguments]
            variables["PATH"] = folder
            done = subprocess.run(command, env=variables, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    def check(self, result, status, text):
        self.assertEqual((result[0], "RAN" in result[1]), (status, status == 0), result[1])
        self.assertRegex(result[1], text)

    def test_allowed_tests_run(self):
        self.check(self.run_with({}, "name", ALL_TESTS="yes", NIGHT="yes"), 0, "^RAN .* -- name$")

    def test_long_tests_wait_for_the_night(self):
        self.check(self.run_with({}), 0, f"--skip {AT_NIGHT.split()[-1]} ")

    def test_slow_tests_run_only_if_they_are_chosen(self):
        self.check(self.run_with({}), 0, f"--skip {SLOW.split()[-1]}$")
        self.check(self.run_with({}, "name"), 0, f"--skip {AT_NIGHT.split()[-1]} name$")

    def test_a_refusal_leaves_tests_out(self):
        result = self.run_with({"unshare": DENIED}, "others", ALL_TESTS="yes")
        self.check(result, 0, "(?s)LEFT OUT.*not permitted.*--skip sqs:: --skip data::disks::")

    def test_a_filter_leaves_out_io_uring(self):
        under = [SCRIPTS / "sandbox.py", "no-io-uring"]
        result = self.run_with({"python3": Path(sys.executable)}, under=under, ALL_TESTS="yes")
        self.check(result, 0, "(?s)LEFT OUT.*--skip on_io_uring")

    def test_a_missing_or_broken_tool_fails(self):
        for name, tool, feature in [
            ("python3", None, "io_uring"),
            ("python3", "exit 1", "io_uring"),
            ("unshare", None, "namespaces"),
            ("unshare", "echo 'unrecognized option'; exit 1", "namespaces"),
            ("unshare", "echo 'cannot execute: Permission denied'; exit 126", "namespaces"),
            ("mount", None, "loop-devices"),
        ]:
            self.check(self.run_with({name: tool}, "others"), 1, f"the probe for {feature}")

    def test_a_chosen_driver_leaves_tests_out_but_not_in_ci(self):
        self.check(self.run_with({}, RINGWAY_DRIVER="epoll"), 0, "--skip on_io_uring")
        self.check(self.run_with({}, RINGWAY_DRIVER="epoll", ALL_TESTS="yes"), 1, "must run")

    def test_a_pattern_without_a_test_fails(self):
        for tools in [{}, {"cargo-nextest": ":"}]:
            self.check(self.run_with(tools, names="renamed"), 1, "no test matches 'on_io_uring'")


unittest.main()
