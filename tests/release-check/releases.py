"""The last release and the coming one, as part.sh has built them."""

import os
from pathlib import Path
from typing import NamedTuple

from server import PROGRAM, ROOT


class Release(NamedTuple):
    sources: Path
    program: str


OLD = Release(Path(os.environ["OLD"]), f"{os.environ['OLD']}/bin/ringway")
NEW = Release(ROOT, PROGRAM)
