"""A folder of the package imports only from those below it, also within functions."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import ringway

LAYERS = [
    {"django", "testing"},
    {"tasks"},
    {"aio", "blocking"},
    {"pool"},
    {"network", "worker"},
    {"reactor"},
]
BASE = {"core", "errors", "version"}
"""These are below all layers, and import only from each other."""


def imported(node: ast.AST) -> Iterator[str]:
    """The modules that code imports when it runs."""
    if isinstance(node, ast.ImportFrom | ast.Import):
        package = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
        yield from (package + it.name for it in node.names)
    elif not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        for child in ast.iter_child_nodes(node):
            yield from imported(child)


def upward(folder: str, code: str) -> set[str]:
    own = next((at for at, layer in enumerate(LAYERS) if folder in layer), len(LAYERS))
    names = {it.split(".")[1] for it in imported(ast.parse(code)) if it.startswith("ringway.")}
    return names - BASE.union({folder}, *LAYERS[own + 1 :])


def test_no_import_leads_upward() -> None:
    package = Path(ringway.__file__).parent
    for file in set(package.rglob("*.py")) - {package / "__init__.py"}:
        folder = file.relative_to(package).parts[0].removesuffix(".py")
        assert folder in BASE.union(*LAYERS) and not upward(folder, file.read_text()), file


def test_an_upward_import_is_found() -> None:
    assert upward("pool", "def f():\n  from ringway import aio, network") == {"aio"}
