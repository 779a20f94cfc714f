"""What the job of a task carries: its limits, and arguments with types. Also puts of many jobs."""

from __future__ import annotations

import asyncio
import json
import pickle
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar  # noqa: F401
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import freezegun
import pydantic
import pytest
from pools import PATIENCE, Pool, pool_fixture  # noqa: F401
from server import Proxy, until
from test_work import running

import ringway
import ringway.testing
from ringway import testing
from ringway.core.calls import read_call

if TYPE_CHECKING:
    from fractions import Fraction


class Size(Enum):
    SMALL = 1


class Point(NamedTuple):
    x: Decimal
    y: int = 0


class Sale(TypedDict):
    day: date


@dataclass
class Order:
    total: Decimal
    sizes: tuple[Size, ...] = ()
    parent: Order | None = None


class Customer(pydantic.BaseModel):
    since: date
    limit: Decimal = pydantic.Field(Decimal(0), alias="creditLimit")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


Item = TypeVar("Item")


@dataclass
class Crate(Generic[Item]):
    items: list[Item]


DAY = date(2026, 3, 1)
CUSTOMER = Customer(since=DAY, creditLimit=Decimal("9.90"))


@pytest.fixture
def app(address: str, name: str) -> Iterator[ringway.Tasks]:
    yield (app := ringway.Tasks(name, address))
    app.close()


def received(annotation: str, argument: str, reply_to: str = "order.flow") -> Any:
    """The value that a task with this annotation gets for an argument in JSON."""
    values, job = [], partial(testing.job, headers={"ringway-reply-to": reply_to})

    def task(unknown: Fraction, value: Any) -> None:
        values.append(value)

    task.__annotations__["value"] = annotation
    (app := ringway.Tasks("values")).task(task)
    app(job(f'{{"task": "task", "args": [0, {argument}]}}'))
    app(job(f'{{"task": "task", "args": [0], "kwargs": {{"value": {argument}}}}}'))
    assert repr(values[0]) == repr(values[1])
    return values[0]


@pytest.mark.parametrize(
    ("annotation", "argument", "value"),
    [
        ("Decimal", '"9.90"', Decimal("9.90")),
        ("list[Decimal]", "[12345678901234567.10]", [Decimal("12345678901234567.10")]),
        ("datetime", '"2026-03-01T00:00:00Z"', datetime(2026, 3, 1, tzinfo=timezone.utc)),
        ("date | None", '"2026-03-01"', DAY),
        ("date | None", "null", None),
        ("date | str", '"2026-03-01"', "2026-03-01"),
        ("tuple[Size, UUID]", f'[1, "{UUID(int=1)}"]', [Size.SMALL, UUID(int=1)]),
        ("dict[int, date]", '{"7": "2026-03-01"}', {7: DAY}),
        ("dict[Size, int]", '{"1": 2}', {Size.SMALL: 2}),
        ("Point", '["1.5"]', Point(Decimal("1.5"))),
        ("Sale", '{"day": "2026-03-01"}', {"day": DAY}),
        (
            "Order",
            '{"total": "1", "sizes": [1], "parent": {"total": "2"}}',
            Order(Decimal(1), (Size.SMALL,), Order(Decimal(2))),
        ),
        ("list[Customer]", '[{"since": "2026-03-01", "creditLimit": "9.90"}]', [CUSTOMER]),
        ("str", "1.10", "1.10"),
        ("Crate[date]", '{"items": ["2026-03-01"]}', Crate([DAY])),
        ("Size | Literal['any']", '"any"', "any"),
        # These annotations check nothing.
        ("date", '"tomorrow"', "tomorrow"),
        ("Decimal", "true", True),
        ("int", '"7"', "7"),
        ("Fraction", '"1/2"', "1/2"),
    ],
)
def test_a_step_gets_the_annotated_types(annotation: str, argument: str, value: Any) -> None:
    assert repr(received(annotation, argument)) == repr(value)


def test_other_jobs_keep_their_plain_json() -> None:
    assert received("dict[int, date]", '{"7": "2026-03-01"}', "replies") == {"7": "2026-03-01"}
    assert received("Customer | None", '{"since": "2026-03-01"}', "replies").since == DAY


def test_types_last_between_steps_whose_results_stay_plain(
    app: ringway.Tasks, address: str
) -> None:
    @app.task
    def prices() -> list[Decimal]:
        return [Decimal("9.90"), Decimal("0.10")]

    @app.task
    def double(price: Decimal) -> Order:
        return Order(price * 2)

    @app.task
    def add(orders: list[Order]) -> Decimal:
        return sum((order.total for order in orders), Decimal())

    steps = {"prices": "", "double": 'each = "prices"', "add": 'input = "double"'}
    after = {"prices": [], "double": ["prices"], "add": ["double"]}
    with ringway.connect(address) as client, running(app.work, 2):
        (flow := client.flow(app.name)).define(
            "\n".join(
                f'[{it}]\nqueue = "{app.name}"\ntask = "{it}"\nafter = {after[it]}\n{line}'
                for it, line in steps.items()
            )
        )
        assert flow.start().wait(PATIENCE).result == b'"20.00"'


def test_models_of_pydantic() -> None:
    same = ringway.Tasks("values").task(name="same")(lambda value: value)
    with testing.Pool():
        assert same.put({"a": [CUSTOMER]}).result() == {"a": [CUSTOMER]}
        with pytest.raises(ringway.InvalidArgument, match="in a secret"):
            same.put(Login(password=pydantic.SecretStr("x")))
    with pytest.raises(ringway.Reject, match="wrong arguments for the task task: value"):
        received("Customer", '{"since": "never"}')


class Meeting(pydantic.BaseModel, frozen=True, strict=True):
    start: datetime = pydantic.Field(alias="from")
    note: str = ""
    others: dict[datetime, tuple[Meeting, ...]] = {}


def test_the_times_in_a_model_keep_their_zones() -> None:
    twice = datetime(2026, 10, 25, 2, 30, 0, 5000, ZoneInfo("Europe/Berlin"), fold=1)
    starts = twice.replace(tzinfo=ZoneInfo("Europe/Paris")), twice.astimezone(ZoneInfo("UTC"))
    others = {twice: tuple(Meeting.model_validate({"from": it}) for it in starts)}
    note = "2026-03-01T08:00:00+01:00[Europe/Rome]"
    meeting = Meeting.model_validate({"from": twice, "note": note, "others": others})
    payload = ringway.Tasks("shop").task(name="f")(lambda _: None).payload(meeting)
    assert repr(read_call(payload.encode())[1]) == repr([meeting])
    of_step = json.dumps(json.loads(payload)["args"][0])
    assert repr(received("Meeting", of_step)) == repr(meeting)
    with pytest.raises(ringway.Reject, match="wrong arguments"):
        received("Meeting", of_step.replace("Paris", "Nowhere"))


def test_dates_of_a_frozen_clock() -> None:
    same = ringway.Tasks("values").task(name="same")(lambda *values: values)
    with freezegun.freeze_time("2026-03-01 08:00"):
        payload = same.payload(date.today(), datetime.now())
    assert read_call(payload.encode())[1] == [DAY, datetime(2026, 3, 1, 8)]


def test_null_stands_for_no_arguments() -> None:
    assert read_call(b'{"task": "f", "args": null, "kwargs": null}') == ("f", [], {})
    for payload in (b'{"task": null}', b'{"task": "f", "other": null}'):
        with pytest.raises(ringway.Reject):
            read_call(payload)


def test_a_job_carries_its_limits_and_its_handler(app: ringway.Tasks) -> None:
    @app.task
    def refund(failed: ringway.FailedJob) -> list[Any]:
        return [failed.id, failed.task, failed.attempts, failed.error, failed.args]

    @app.task(retries=2, timeout="1m", on_failure=refund)
    def charge(day: date, amount: int = 0) -> None: ...

    charge.put(DAY)
    charge.options(timeout=1.5, on_failure="other").put(DAY)
    names = [f"ringway-{it}" for it in ("task", "attempts", "timeout", "on-failure")]
    messages = app.queue.take(2)
    assert [[it.headers[name] for name in names] for it in messages] == [
        [b"charge", b"3", b"60000", b"refund"],
        [b"charge", b"3", b"1500", b"other"],
    ]
    app.queue.set_schedule(
        "rare", charge.payload(DAY), cron="@yearly", attempts=5, on_failure=refund
    )
    app.queue.run_schedule("rare")
    [scheduled] = app.queue.take(1)
    assert [scheduled.headers[name] for name in names] == [b"charge", b"5", b"60000", b"refund"]
    foreign = ringway.Tasks("other").task(name="f")(lambda failed: None)
    wrong: list[dict[str, Any]] = [{"timeout": 0}, {"on_failure": foreign}, {"on_failure": print}]
    for options in wrong:
        with pytest.raises(ringway.InvalidArgument):
            charge.options(**options)
    failure = {"queue": app.name, "id": "a", "task": "charge", "attempts": 3, "error": "no"}
    payloads = {"payload": charge.payload(DAY)}, {"payload_base64": "/w=="}, dict[str, str]()
    with running(app.work):
        for payload, args in zip(payloads, ([DAY], [], []), strict=True):
            call = json.dumps({"task": "refund", "args": [failure | payload]})
            app.queue.put(call, id="handler", headers={"ringway-task": "refund"})
            assert refund.job("handler").result(PATIENCE) == ["a", "charge", 3, "no", args]


def test_a_step_gets_the_handler_of_its_task(address: str, app: ringway.Tasks) -> None:
    told = []

    @app.task
    def refund(failed: ringway.FailedJob) -> None:
        told.append((failed.task, failed.error))

    @app.task(on_failure=refund)
    def charge(*_: object) -> None:
        raise OSError("no bank")

    with ringway.connect(address) as client, running(app.work):
        flow = client.flow(app.name)
        flow.define(f'[a]\nqueue = "{app.name}"\ntask = "charge"\nretries = 1')
        assert flow.start().wait(PATIENCE).state == "failed"
        until(lambda: (it := app.queue.stat())["ready"] + it["leased"] == 0 and told, PATIENCE)
    assert told == [("charge", "OSError: no bank")]


class Patch(pydantic.BaseModel):
    email: str | None = None
    customers: list[Customer] = []


class Stamped(Patch):
    token: UUID = pydantic.Field(default_factory=uuid4)


def test_the_unset_fields_of_a_model_stay_unset() -> None:
    patch, stamped = Patch(customers=[Customer.model_validate({"since": DAY})]), Stamped()
    payload = ringway.Tasks("shop").task(name="f")(lambda *_: None).payload(patch, stamped)
    assert json.loads(payload)["args"][0]["customers"][0]["creditLimit"] == "0"
    _, (got, got_stamped), _ = read_call(payload.encode())
    assert got.model_dump(exclude_unset=True) == {"customers": [{"since": DAY}]}
    assert (got_stamped.token, got_stamped.model_fields_set) == (stamped.token, set())


class NewPatch(Patch):
    email: str | None = "new default"
    dry_run: bool = False


def test_an_old_worker_gets_the_values_of_a_new_model_or_refuses_it() -> None:
    def in_old_worker(patch: NewPatch) -> Any:
        payload = ringway.Tasks("shop").task(name="f")(lambda _: None).payload(patch)
        return read_call(payload.replace("NewPatch", "Patch").encode())[1][0]

    assert in_old_worker(NewPatch()).email == "new default"
    with pytest.raises(ringway.CannotRun, match="Patch has no field dry_run"):
        in_old_worker(NewPatch(dry_run=True))


class Page(pydantic.BaseModel, Generic[Item]):
    item: Item


def test_a_generic_model_keeps_its_arguments() -> None:
    pages = [Page[Patch](item=Patch()), Page[list[Page[date | None]]](item=[Page(item=DAY)])]
    payload = ringway.Tasks("shop").task(name="f")(lambda *_: None).payload(*pages)
    assert [(type(it), it) for it in read_call(payload.encode())[1]] == [
        (type(it), it) for it in pages
    ]
    with pytest.raises(ringway.CannotRun, match="import its module"):
        read_call(payload.replace("Patch", "Later").encode())


@dataclass
class Mail:
    to: str
    dry_run: bool = False

    def __post_init__(self) -> None:
        self.domain = self.to.partition("@")[2]


OLD_MAIL = f"""
import dataclasses, sys, ringway
sys.modules["{__name__}"] = sys.modules[__name__]
Mail = dataclasses.make_dataclass("Mail", ["to", "domain", "removed"])
Mail.__dataclass_fields__["removed"].default = None
handle = ringway.Tasks("old")
handle.task(name="send")(lambda mail: "old")
"""


def test_a_field_of_a_dataclass_finds_the_version_that_has_it(
    address: str,
    pool: Pool,
) -> None:
    pool.start(OLD_MAIL)
    app = ringway.Tasks(pool.queue.name, address)
    send = app.task(name="send")(lambda mail: "new")
    new = send.payload(Mail("a@b"))

    def versions(payload: str) -> set[str]:
        calls = [pool.queue.call(payload, timeout=PATIENCE) for _ in range(8)]
        return {json.loads(call.result()) for call in calls}

    assert "has no field Mail.dry_run" in pool.refusals(new)[0]
    with running(app.work):
        assert versions(new) == {"new"}
        assert versions(new.replace("dry_run", "removed")) == {"old"}
    app.close()


@pytest.mark.parametrize(
    ("annotation", "argument"),
    [
        ("Mail", '{"to": "a", "cc": "b"}'),
        ("list[Patch]", '[{"cc": "b"}]'),
        ("Size | None", "9"),
        ("Order", "[]"),
    ],
)
def test_a_step_is_refused_if_it_would_lose_a_part(annotation: str, argument: str) -> None:
    assert received("Patch | NewPatch", '{"dry_run": true}').dry_run
    with pytest.raises(ringway.CannotRun, match=r"has no field cc|is no (Size|Order)"):
        received(annotation, argument)


class Private(pydantic.BaseModel):
    _note: int = 0


def test_no_part_of_an_argument_is_dropped() -> None:
    with pytest.raises(ringway.CannotRun, match="has no field limit"):
        received("Customer", '{"since": "2026-03-01", "limit": "5"}', "replies")
    task, private, mail = ringway.Tasks("shop").task(name="f")(lambda _: None), Private(), Mail("a")
    task.payload(private)
    private._note, vars(mail)["cc"] = 5, "b"
    for value, why in (private, "private attribute"), (mail, "cc is no field"):
        with pytest.raises(ringway.InvalidArgument, match=why):
            task.payload(value)


def test_a_dataclass_in_a_model_loses_no_field() -> None:
    task = ringway.Tasks("shop").task(name="f")(lambda _: None)
    newer = task.payload(Page[Mail](item=Mail("a"))).replace('"to"', '"cc": 1, "to"').encode()
    with pytest.raises(ringway.CannotRun, match="Mail has no field cc"):
        read_call(newer)
    assert ringway.FailedJob("shop", "1", "f", 1, "", newer).args[0]["item"]["cc"] == 1


def test_steps_keep_texts_and_are_handled_only_after_their_last_attempt(
    address: str, app: ringway.Tasks
) -> None:
    app.task(name="echo")(lambda value: value)
    step = f'[a]\nqueue = "{app.name}"\ntask = "echo"\n'
    with ringway.connect(address) as client:
        client.flow(f"{app.name}-child").define(step)
        flow = client.flow(app.name)
        flow.define(f'{step}[b]\nqueue = "{app.name}-child.flow"\neach = "a"\njson_items = true')
        with running(app.work):
            result = flow.start(json.dumps(items := ["1.10", "", "null", 7])).wait(PATIENCE).result
        assert json.loads(result or "") == items
        app.queue.alter(ttl=0.05)
        flow.define(step + 'retries = 1\nheaders = { ringway-on-failure = "alarm" }')
        assert flow.start("1").wait(PATIENCE).state == "failed"
        assert app.queue.stat()["messages"] == 1


def test_calls_that_hang_in_threads_stop_neither_other_jobs_nor_the_end(app: ringway.Tasks) -> None:
    release = threading.Event()

    @app.task(retries=0)
    async def wait(seconds: float) -> None:
        await asyncio.to_thread(release.wait, seconds)

    with running(partial(app.work, 40)):
        hung = app.put_many(wait.options(timeout=0.2).prepare(10 * PATIENCE) for _ in range(40))
        assert {job.wait(PATIENCE).state for job in hung} == {"dead"}
        assert wait.put(0).wait(PATIENCE).state == "done"
    release.set()


def test_a_task_of_another_language_is_refused_whatever_its_payload_is() -> None:
    app = ringway.Tasks("shop")
    app.task(name="own")(lambda: None)
    for task, error in ("other", ringway.CannotRun), ("own", ringway.Reject):
        with pytest.raises(ringway.Reject) as raised:
            app(ringway.testing.job(b"\xff", headers={"ringway-task": task}))
        assert type(raised.value) is error


def test_a_unit_test_runs_the_handler_of_a_final_failure() -> None:
    app, told = ringway.Tasks("shop"), []

    @app.task
    def refund(failed: ringway.FailedJob) -> None:
        told.append((failed.id, failed.task, failed.attempts, failed.error, failed.args))

    @app.task(retries=1, on_failure=refund)
    def charge(day: date) -> None:
        raise OSError("no bank")

    with ringway.testing.Pool() as pool:
        assert charge.options(id="a").put(DAY).wait().state == "dead"
        pool.run()
        assert told == [("a", "charge", 2, "OSError: no bank", [DAY])]
        charge.options(id="b", ttl=1).put(DAY)
        pool.advance(2)
        pool.run()
    assert told[1:] == [("b", "charge", 0, "its time to live has ended", [DAY])]


def test_many_jobs_keep_their_order_and_their_options(app: ringway.Tasks) -> None:
    task = app.task(name="f")(lambda value: None)
    for id in ("finished", "waiting"):
        task.options(id=id).put(id)
    app.job("finished").cancel()
    values = [*range(1200), "x" * 100_000, *["y" * 60_000] * 20]
    named = [task.options(id=id).prepare(id) for id in ("finished", "waiting", "new", "new")]
    later = task.options(delay="1h", tenant="t").prepare(0)
    jobs = app.put_many([*map(task.prepare, values), *named, later])
    assert [job.duplicate for job in jobs] == [False] * len(values) + [0, 1, 0, 1, 0]
    assert (jobs[-1].state(), jobs[-1].details().tenant) == ("scheduled", "t")
    stored = []
    while messages := app.queue.take(4096):
        stored += [read_call(message.read())[1][0] for message in messages]
    assert stored == ["waiting", *values, "finished", "new"]
    assert app.put_many([]) == []
    for wrong in (7, task.options(priority=9).prepare(0)):
        with pytest.raises(ringway.InvalidArgument):
            app.put_many([task.prepare(0), wrong])  # type: ignore[list-item]
    assert app.queue.stat()["ready"] == 0


def test_many_jobs_stop_at_the_first_refusal(app: ringway.Tasks) -> None:
    task = app.task(name="f")(lambda value: None)
    app.queue.alter(messages_max=2)
    jobs = [task.prepare(number) for number in range(5)]
    with pytest.raises(ringway.QueueFull) as refused:
        app.put_many(jobs)
    assert list(refused.value.unstored) == [job.id for job in jobs[2:]]


def test_many_jobs_wait_for_a_commit(app: ringway.Tasks) -> None:
    task, callbacks = app.task(name="f")(lambda value: None), list[Any]()
    app.on_commit = callbacks.append
    app.put_many(map(task.prepare, range(3)))
    assert app.queue.stat()["ready"] == 0
    callbacks.pop()()
    assert (app.queue.stat()["ready"], callbacks) == (3, [])


def test_many_jobs_are_stored_once_if_the_reply_is_lost(
    one_port: str, proxy: Proxy, name: str
) -> None:
    app = ringway.Tasks(name, proxy.address)
    task = app.task(name="f")(lambda value: None)
    app.queue.describe()
    proxy.drop_replies_after = b"ringway-after-"
    prepared = [task.prepare(0), task.options(id="own").prepare(1), task.prepare(2)]
    with ringway.connect(one_port) as client, ThreadPoolExecutor(1) as thread:
        queue, putting = client.open(name), thread.submit(app.put_many, prepared)
        until(lambda: queue.stat()["ready"] == 3)
        queue.ack(queue.take(2))  # these have finished when the producer returns
        proxy.drop_replies_after = None
        proxy.break_connections(drop_replies=False)
        assert not any(job.duplicate for job in putting.result(PATIENCE))
        assert queue.stat()["puts"] == 3
    app.close()


def test_async_puts(app: ringway.Tasks) -> None:
    @app.task
    def year(day: date) -> int:
        return day.year

    async def main() -> None:
        jobs = [await year.aput(DAY), *await app.aput_many([year.prepare(DAY)])]
        jobs.append(pickle.loads(pickle.dumps(jobs[0])))
        assert await asyncio.gather(*(job.result(PATIENCE) for job in jobs)) == [2026] * 3
        late = await year.options(delay="1h").aput(DAY)
        with pytest.raises(ringway.DeadlineExceeded):
            await late.wait(0.01)
        assert await late.cancel() == "cancelled"

    with running(app.work):
        asyncio.run(main())
    with testing.Pool():
        asyncio.run(main())
