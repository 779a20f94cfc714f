"""Runs the `ringway` on the path for the programs of this folder, in a temporary directory."""

import atexit
import json
import os
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

PATIENCE = 60
"""Seconds; longer than anything here takes on a slow and busy machine."""

_folder = tempfile.TemporaryDirectory()
_started = []
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
os.chdir(_folder.name)


@atexit.register
def _end_all():
    for process in reversed(_started):
        process.kill()
        process.wait()


def start(words, *more):
    """Starts a command, which is killed at the end of the program."""
    _started.append(subprocess.Popen(["ringway", *words.split(), *more], stdin=subprocess.DEVNULL))
    return _started[-1]


def attempt(words, *more, stdin=b""):
    """Runs a command to its end, which may be a failure."""
    command = ["ringway", *words.split(), *more]
    return subprocess.run(command, input=stdin, capture_output=True, timeout=PATIENCE)


def run(words, *more):
    """The output of a command that must succeed."""
    done = attempt(words, *more)
    assert done.returncode == 0, done
    return done.stdout.decode().removesuffix("\n")


def document(words, *more):
    """The output of a command with `--json`."""
    return json.loads(run(words, *more, "--json"))


def until(look):
    """Waits until `look` returns a true value, and returns it."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, "the condition was not reached"
        time.sleep(0.05)
    return found


def serve(flags=""):
    """Starts a server, which later commands use. Returns its address and its process."""
    port = Path(f"port-{len(_started)}")
    flags += "" if "--data" in flags else " --in-memory"
    process = start(f"serve --shards 1 --listen 127.0.0.1:0 --port-file {port} {flags}")
    until(lambda: port.exists() or process.poll() is not None)
    os.environ["RINGWAY_ADDRESS"] = address = port.read_text().strip()
    return address, process


def http(method, path, body=None, token=None):
    """The status and the text of the server's response."""
    headers = {"authorization": f"Bearer {token}"} if token else {}
    url = f"http://{os.environ['RINGWAY_ADDRESS']}{path}"
    request = urllib.request.Request(url, body, headers, method=method)
    try:
        with _direct.open(request, timeout=PATIENCE) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def raised(kind, function, *arguments):
    """The error of this kind that the function must raise."""
    try:
        function(*arguments)
    except kind as error:
        return error
    raise AssertionError(f"{function} has not raised {kind}")
