"""The payloads and results of tasks: their form, and the values that are refused on each side."""

from __future__ import annotations

import enum
import json
import subprocess
import sys
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import Any, Generic, TypeVar
from unittest.mock import ANY
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pools import PACKAGE
from task_shop import Level, Line, Order, Point, Size

import ringway
from ringway import testing
from ringway.core.calls import read_call, read_result, write_call, write_result

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


class Colour(str, enum.Enum):
    RED = "red"


class Planet(enum.Enum):
    EARTH = (5.97, 6.37)


@dataclass
class Box(Generic[T]):
    content: T
    labels: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.labels.append("packed")

    @cached_property
    def weight(self) -> object:
        return object()


@dataclass
class Finalized:
    def __del__(self) -> None:
        pass


class Moment(datetime):
    """Has more than its text says, as a time with nanoseconds does."""

    def __ne__(self, other: object) -> bool:
        return True


FORMS = [
    (datetime(2026, 3, 1, 8, 0, 0, 5), "2026-03-01T08:00:00.000005", "datetime"),
    (datetime(2026, 3, 1, tzinfo=timezone.utc), "2026-03-01T00:00:00+00:00", "datetime"),
    # This time does not exist, since daylight saving skips it.
    (
        datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN),
        "2026-03-29T02:30:00+01:00[Europe/Berlin]",
        "datetime",
    ),
    (datetime(2026, 10, 25, 2, 30, fold=1), "2026-10-25T02:30:00", "datetime+fold"),
    (date(2026, 3, 1), "2026-03-01", "date"),
    ({7: "a"}, {"7": "a"}, "dict[int]"),
    ({7: "a", "b": 1}, {"7": "a", "b": 1}, {"7": "int"}),
    ({Colour.RED: 1}, {"red": 1}, f"dict[{__name__}:Colour?]"),
    ({Level.LOW: 1}, {"1": 1}, "dict[int task_shop:Level?]"),
    (Point(1), [1, 0], "task_shop:Point?(x,y)"),  # type: ignore[arg-type]
    (time(8, 30, tzinfo=BERLIN), "08:30:00[Europe/Berlin]", "time"),
    (timedelta(days=1, seconds=90.5), "P1DT90.5S", "timedelta"),
    (timedelta(microseconds=-1), "-P0DT0.000001S", "timedelta"),
    (timedelta.max, "P999999999DT86399.999999S", "timedelta"),
    (timedelta.min, "-P999999999DT0S", "timedelta"),
    (UUID(int=1), "00000000-0000-0000-0000-000000000001", "uuid"),
    (Decimal("9.90"), "9.90", "decimal"),
    (Size.SMALL, "s", "task_shop:Size"),
    (Level.LOW, 1, "task_shop:Level?"),
    (Rights.READ | Rights.WRITE, 3, f"{__name__}:Rights"),
    (Planet.EARTH, "EARTH", f"{__name__}:Planet"),
    (Box[int](1), {"content": 1, "labels": ["packed"]}, f"{__name__}:Box"),
]


@pytest.mark.parametrize(("value", "form", "name"), FORMS)
def test_a_value_is_readable_json_and_comes_back(value: Any, form: Any, name: str) -> None:
    getattr(value, "weight", None)
    payload = write_call("f", [value], {})
    assert json.loads(payload) == {"task": "f", "args": [form], "types": {"/args/0": name}}
    for returned in (
        read_call(payload.encode())[1][0],
        read_result(write_result(value, "f").encode()),
    ):
        assert (returned, repr(returned)) == (value, repr(value))


def test_plain_json_keeps_its_form() -> None:
    value = OrderedDict(a=(1, "2026-03-01"), types={"/args/0": "date"})
    written = '{"a": [1, "2026-03-01"], "types": {"/args/0": "date"}}'
    assert write_call("f", [value], {}) == f'{{"task": "f", "args": [{written}]}}'
    assert write_result(value, "f") == written


def local() -> object:
    @dataclass
    class Local:
        pass

    return Local()


def circle() -> object:
    items: list[object] = []
    items.append(items)
    return items


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (object(), "type object"),
        ([Box({1})], "type set"),
        (Box(float("inf")), "number inf"),
        ({(1, 2): 1}, "the key .1, 2. is no text"),
        (Moment(2026, 3, 1), "Moment that differs from its datetime"),
        (Order, "type type"),
        (Finalized(), "type Finalized"),
        (local(), "define it at a module's top"),
        (circle(), "recursion"),
    ],
)
def test_a_put_names_the_argument_that_it_cannot_carry(value: object, why: str) -> None:
    task: Any = ringway.Tasks("values").task(name="f")(lambda a, b: None)
    with testing.Pool() as pool:
        with pytest.raises(ringway.InvalidArgument, match=f"^argument 2 of f .*{why}"):
            task.put(1, value)
        with pytest.raises(ringway.InvalidArgument, match=f"^argument 'b' of f .*{why}"):
            task.put(1, b=value)
        assert pool.puts == []


def argument(value: object, types: dict[str, object]) -> Any:
    return read_call(json.dumps({"task": "f", "args": [value], "types": types}).encode())[1][0]


@pytest.mark.parametrize(
    ("value", "name", "wanted"),
    [
        ("2026-03-01T08:00:00Z", "datetime", datetime(2026, 3, 1, 8, tzinfo=timezone.utc)),
        ("2026-03-01T08:00:00Z[Europe/Berlin]", "datetime", datetime(2026, 3, 1, 9, tzinfo=BERLIN)),
        ("PT1H30M", "timedelta", timedelta(minutes=90)),
        ([1], "task_shop:Point?", Point(Decimal(1), 0)),
        (1, "elsewhere:Level?", 1),
        ([1, 2], "elsewhere:Row?(id,size)", (1, 2)),
        ({"price": 1, "size": None}, "task_shop:Line", Line(Decimal(1), ANY)),
    ],
)
def test_other_producers_and_versions(value: object, name: str, wanted: object) -> None:
    assert argument(value, {"/args/0": name}) == wanted


@pytest.mark.parametrize(
    ("value", "types"),
    [
        ({}, {"/args/0": "this:Anything"}),
        ({"args": "true"}, {"/args/0": "subprocess:Popen"}),
        ("true", {"/args/0": "os:system"}),
        ({}, {"/args/0": f"{__name__}:Finalized"}),
        ({"content": 1, "__class__": 1}, {"/args/0": f"{__name__}:Box"}),
        ({}, {"/args/0": f"{__name__}:Box"}),
        ("m", {"/args/0": "task_shop:Size"}),
        ("08:00[../../passwd]", {"/args/0": "time"}),
        ("much", {"/args/0": "decimal"}),
        (7, {"/args/0": "date"}),
        (7, {"/args/0": 7}),
        (7, {"/args/1": "date"}),
        ("text", {"/args/0/0": "date"}),
        (7, {"/args": "tuple"}),
        ({"[]": 1}, {"/args/0": "dict[int]"}),
        ({"7": 1}, {"/args/0": {"7": 7}}),
        ([1, 2], {"/args/0": ":Row?(id)"}),
    ],
)
def test_a_worker_rejects_types_that_do_not_fit(value: object, types: dict[str, object]) -> None:
    with pytest.raises(ringway.Reject, match="wrong arguments for the task f"):
        argument(value, types)
    assert "this" not in sys.modules


def test_a_caller_gets_a_result_as_plain_json() -> None:
    app = ringway.Tasks("values")
    app.task(name="f")(lambda: {"due": date(2026, 3, 1)})
    job = testing.job('{"task": "f"}', headers={"ringway-reply-to": "replies"})
    assert app(job) == '{"due": "2026-03-01"}'


SCRIPT = """
import dataclasses, sys, ringway
from ringway.core.calls import read_call
app = ringway.Tasks("shop")
@dataclasses.dataclass
class Order:
    number: int
payload = app.task(name="f")(lambda order: 0).payload(Order(7))
print(payload, read_call(payload.encode())[1] == [Order(7)], "django" in sys.modules)
"""


def test_a_script_names_its_classes_as_a_worker_imports_them(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SCRIPT)
    command = [sys.executable, "shop.py"]
    printed = subprocess.check_output(command, cwd=tmp_path, env={"PYTHONPATH": PACKAGE}, text=True)
    assert printed.endswith('"types": {"/args/0": "shop:Order"}} True False\n')


@pytest.mark.parametrize("is_async", [False, True])
def test_hooks_see_a_result_that_cannot_be_written(is_async: bool) -> None:
    app, commits = ringway.Tasks("hooked"), []

    @app.around
    def session(_: ringway.Job) -> Iterator[None]:
        yield
        commits.append(True)

    async def later() -> set[int]:
        return {1}

    task: Any = app.task(name="task")(later if is_async else lambda: {1})
    with testing.Pool(), pytest.raises(ringway.JobFailed, match="no JSON"):
        task.put().result()
    assert not commits


def test_a_dataclass_that_is_a_dict_is_refused() -> None:
    @dataclass
    class Both(dict[str, int]):
        lost: int

    with pytest.raises(ringway.InvalidArgument, match="type Both"):
        ringway.Tasks("shop").task(name="echo")(lambda it: it).payload(Both(2))
