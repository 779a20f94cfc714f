"""A script without tasks, which no payload may cause to be imported."""

from pathlib import Path

Path("imported").touch()


def run() -> None:
    pass
