"""The annotations of tasks, in each way that a version of Python lets a program write them."""

from __future__ import annotations

import json
import sys
from decimal import Decimal
from types import ModuleType
from typing import Any

import pytest

from ringway import testing

HEAD = """
import dataclasses, ringway
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, NamedTuple, TypedDict
if TYPE_CHECKING:
    from collections.abc import Sequence

app, got = ringway.Tasks("shop"), []
"""
LATER_NAMES = """
@app.task
def bill(order: Order, unchecked: Sequence[int] = ()) -> Sequence[int]:
    got.append((order.total, order.line.price, order.notes["tip"], order.numbers))

@dataclasses.dataclass
class Order:
    total: Annotated[Decimal, "gross"]
    line: Line
    notes: Notes
    numbers: Sequence[int]

class Line(NamedTuple):
    price: Decimal

class Notes(TypedDict):
    tip: Decimal
    numbers: Sequence[int]
"""
ALIASES = """
type Price = Decimal
type Many[T] = list[T]
type Tree = Price | list[Tree]
type Unknown = Sequence[int]

@dataclasses.dataclass
class Order[T]:
    total: T
    lines: Many[Price]
    tips: dict[str, Tree]
    numbers: Unknown

type Paid = Order[Price]

@app.task
def bill[T](order: Paid, other: T = None):
    got.append((order.total, order.lines[0], order.tips["a"][0][0], order.numbers))
"""
POSTPONED = "from __future__ import annotations\n"
PRICE = Decimal("9.90")


def run_step(code: str, argument: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Gives the task ``bill`` a plain JSON argument, as a workflow does."""
    monkeypatch.setitem(sys.modules, "hinted", module := ModuleType("hinted"))
    exec(compile(code, "hinted.py", "exec", dont_inherit=True), vars(module))
    payload = json.dumps({"task": "bill", "args": [argument]})
    module.app(testing.job(payload, headers={"ringway-reply-to": "order.flow"}))
    return module.got


@pytest.mark.parametrize("first_line", [POSTPONED, ""], ids=["postponed", "deferred"])
def test_later_names_and_those_of_type_checkers(
    first_line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not first_line and sys.version_info < (3, 14):
        pytest.skip("this Python evaluates annotations at once")
    order = {"total": "9.90", "line": ["9.90"], "notes": {"tip": "9.90"}, "numbers": [1]}
    got = run_step(first_line + HEAD + LATER_NAMES, order, monkeypatch)
    assert got == [(PRICE, PRICE, PRICE, [1])]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="this Python has no type statement")
@pytest.mark.parametrize("first_line", [POSTPONED, ""], ids=["postponed", "plain"])
def test_aliases_and_type_parameters(first_line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    order = {"total": "9.90", "lines": ["9.90"], "tips": {"a": [["9.90"]]}, "numbers": [1]}
    got = run_step(first_line + HEAD + ALIASES, order, monkeypatch)
    assert got == [(PRICE, PRICE, PRICE, [1])]
