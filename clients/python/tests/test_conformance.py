"""Runs all cases with the asyncio client, and after translation with the blocking client.

There are the cases that every client must pass (tests/cases/client), and cases for Python alone.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import linecache
from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any

import cases_control
import cases_messages
import cases_queues
import pytest
import steps
from server import ROOT
from tools_of import blocking

import ringway

OF_EVERY_CLIENT = [
    case
    for file in sorted((ROOT / "tests" / "cases" / "client").glob("*.json"))
    for case in json.loads(file.read_text())
]


def cases(translate: Callable[[ModuleType], Any]) -> list[Any]:
    """All cases, from modules that ``translate`` adapts to one of the clients."""
    follow = translate(steps).follow
    found = {case["name"]: partial(follow, steps=case["steps"]) for case in OF_EVERY_CLIENT}
    for module in map(translate, (cases_control, cases_messages, cases_queues)):
        found |= {name: case for name, case in vars(module).items() if name[:5] == "case_"}
    return [pytest.param(case, id=name) for name, case in found.items()]


def blocking_twin(module: ModuleType) -> ModuleType:
    """The module, translated for the blocking client."""
    source = inspect.getsource(module)
    twin = ModuleType(f"blocking_{module.__name__}")
    source, file = blocking.blocking(source), f"{module.__name__} (blocking)"
    linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
    exec(compile(source, file, "exec"), vars(twin))
    return twin


def test_the_cases_of_every_client_are_there() -> None:
    assert len(OF_EVERY_CLIENT) > 10


@pytest.mark.parametrize("case", cases(lambda module: module))
def test_asyncio(case: Callable[..., Any], address: str, name: str) -> None:
    async def run() -> None:
        async with ringway.aio.connect(address, timeout=20) as client:
            await case(client, name)

    asyncio.run(run())


@pytest.mark.parametrize("case", cases(blocking_twin))
def test_blocking(case: Callable[..., Any], address: str, name: str) -> None:
    with ringway.connect(address, timeout=20) as client:
        case(client, name)
