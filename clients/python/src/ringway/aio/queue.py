"""A queue: putting messages, its options, and its consumer groups."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from math import inf
from secrets import token_hex
from typing import TYPE_CHECKING, Any, TypeVar

from ringway.aio.absence import Absence
from ringway.aio.bodies import Body, store
from ringway.aio.calling import Call
from ringway.aio.group import Group, Start
from ringway.aio.handle import JobHandle
from ringway.aio.message import as_messages
from ringway.aio.renaming import move_to_name
from ringway.aio.schedules import Scheduled
from ringway.aio.source import Source
from ringway.core import arguments, flows, requests
from ringway.core.arguments import Label, Seconds, Text
from ringway.core.control import (
    FIRST_PARTITION,
    Controls,
    JobDetails,
    JobState,
    read_controls,
    read_job,
)
from ringway.core.deadline import Deadline, Timeout
from ringway.core.job import ATTEMPTS, SESSION
from ringway.core.options import OptionValues, only, patch_of, values_of
from ringway.core.records import (
    BATCH_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
    NewMessage,
    is_remembered,
    plain_record,
)
from ringway.core.replies import (
    Description,
    GroupFigures,
    Moved,
    Pause,
    Placed,
    Removed,
)
from ringway.core.requests import Request
from ringway.core.routing import Spreading
from ringway.core.setup import Kind, Make, Setup, removing
from ringway.core.sources import Reading
from ringway.core.waiting import Waiting
from ringway.errors import (
    Conflict,
    Draining,
    Fate,
    Forbidden,
    InvalidArgument,
    NoSuchGroup,
    NoSuchQueue,
    OtherShard,
    Refused,
    RingwayError,
    TooLarge,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ringway.aio.client import Client

log = logging.getLogger("ringway")
T = TypeVar("T")
_ANSWER_SECONDS = 0.1
"""A put that is confirmed waits no longer for a new description of its queue."""


@dataclass(frozen=True, slots=True)
class _Place:
    """The id of the queue, and how many connections had ended when it was found."""

    id: int
    losses: int
    description: Description | None = None
    single_put: Request[Placed] | None = None
    """A put of one message that lacks its record, if all such puts are alike."""

    def described(self, description: Description) -> _Place:
        """The place with a new description."""
        options, like = description.options, None
        if description.parts == 1 and not options.dedup and options.when_full != "hold":
            like = requests.put(self.id, [b""])
        return replace(self, description=description, single_put=like)


class Queue(Source, Scheduled):
    """Made by :meth:`Client.declare` and :meth:`Client.open`.

    It keeps the queue's id. If the server has lost its queues in a restart, the client repeats its
    declarations, and opens the queue by its name. A queue that was deleted is not declared again.
    """

    def __init__(self, client: Client, name: str, declare: bool) -> None:
        super().__init__(client.carrier, name)
        self._client = client
        self._was_found = False
        self._dataset: int | None = None
        self._setup = Setup(is_declared=declare)
        self._place: _Place | None = None
        self._spreading = Spreading()

    def __repr__(self) -> str:
        return f"<Queue {self.name}>"

    async def put(
        self,
        payload: Body = b"",
        *,
        key: Text | None = None,
        delay: Seconds = 0,
        at: datetime | float | None = None,
        ttl: Seconds | None = None,
        priority: int = 0,
        dedup_id: Text | None = None,
        headers: Mapping[str, Text] | Iterable[tuple[str, Text]] = (),
        id: Label | None = None,
        tenant: Label | None = None,
        keep_earlier: bool = False,
        timeout: Seconds | None = None,
    ) -> Placed:
        """Puts one message; see :class:`ringway.NewMessage` for its attributes.

        Payloads over 64 KiB, files and iterables of bytes are sent in chunks.
        """
        if isinstance(payload, str):
            payload = arguments.payload(payload)
        if type(payload) is not bytes or len(payload) > PAYLOAD_BYTES_MAX:
            # Reports invalid attributes before a large payload is sent.
            headers = arguments.pairs(headers, "headers") if headers else ()
            traits = key, delay, at, ttl, priority, dedup_id, headers
            NewMessage(b"", *traits, None, id, tenant).record()
            with self._carrier.long_put(), Reading(payload):
                payload, blob = await store(self._carrier, self.ask, payload, timeout)
                record = NewMessage(payload, *traits, blob, id, tenant, keep_earlier).record()
                return await self._put_jobs([record], is_remembered(dedup_id), timeout)
        is_plain = not (delay or priority or headers) and at is None and ttl is None
        if is_plain and key is None and dedup_id is None and id is None and tenant is None:
            record = plain_record(payload)
            if timeout is None and (place := self._place) and (like := place.single_put):
                try:
                    if placed := self._carrier.put_like(like, like.body + record):
                        if self._spreading.count_put():
                            await self._follow_spreading()
                        return placed
                except NoSuchQueue:
                    pass  # the usual way finds the queue again
            return await self._put([record], False, timeout)
        given = key, delay, at, ttl, priority, dedup_id, headers
        message = NewMessage(payload, *given, None, id, tenant, keep_earlier)
        return await self._put_jobs([message.record()], is_remembered(dedup_id), timeout)

    async def put_many(
        self,
        messages: Text | NewMessage | Iterable[Text | NewMessage],
        *,
        timeout: Seconds | None = None,
    ) -> Placed:
        """Puts messages of up to 64 KiB each and 1 MiB together: all of them or none.

        The put is repeated after a lost connection if each message has a ``dedup_id``, or if the
        queue has ``dedup``.
        """
        with Reading(messages):
            return await self._put_batch(as_messages(messages), timeout)

    async def _put_batch(self, batch: Iterable[NewMessage], timeout: Timeout) -> Placed:
        records, have_ids = [], True
        for message in batch:
            records.append(message.record())
            have_ids = have_ids and is_remembered(message.dedup_id)
        if not records:
            return Placed(())
        if sum(map(len, records)) > BATCH_BYTES_MAX:
            error = TooLarge("a batch has 1 MiB at most: put it in several")
            error.fate = Fate.NOT_SENT
            raise error
        return await self._put_jobs(records, have_ids, timeout)

    async def put_records(self, records: list[bytes]) -> Placed:
        """Like :meth:`put_many`, for the encoded jobs of tasks."""
        return await self._put_jobs(records, False, None)

    def job(self, id: Label) -> JobHandle[bytes]:
        """The job with this id. The server is not asked."""
        return JobHandle(self, id, bytes, lambda: self._dataset)

    async def jobs(
        self, *, state: JobState | None = None, tenant: Label | None = None, limit: int = 100
    ) -> list[JobDetails]:
        """Up to ``limit`` jobs, without their results: unfinished ones, and then finished ones,
        the latest first."""
        limit = arguments.whole(limit, "limit", arguments.U32)
        tenant = None if tenant is None else arguments.label(tenant, "tenant")
        wanted: dict[str, object] = {"state": state, "tenant": tenant}
        found: list[JobDetails] = []
        while len(found) < limit:
            page = await self.control("jobs", {**wanted, "limit": limit - len(found)})
            found += map(read_job, page["jobs"])
            if "next" not in page:
                break
            wanted["after"] = page["next"]
        return found

    async def controls(self) -> Controls:
        """The queue's limits, and how long it tracks jobs."""
        return read_controls(await self.control("controls", {}))

    async def describe(self) -> Description:
        """The queue's current options and pause state."""
        return await self._describe(None)

    async def alter(self, **changes: Unpack[OptionValues]) -> None:
        """Changes the given options and controls of the queue: all or none."""
        await self._change("alter", patch_of(changes))

    async def _change(self, way: str, patch: dict[str, Any]) -> None:
        await self.ask(lambda queue: requests.control(queue, way, patch))
        self._remember_options(patch)
        await self.describe()

    async def options(self) -> dict[str, Any]:
        """The values of all options and controls, as :meth:`alter` takes them."""
        defined = await self.ask(lambda queue: requests.control(queue, "options", {}))
        return values_of(defined["options"])

    async def rename(self, name: str) -> None:
        """Renames the queue and its dead letters. Messages, groups and bindings stay.

        If the new name belongs to another partition, this declares a new queue, and moves the
        bindings and messages. State that cannot move is refused before any change: leases and
        further groups with :class:`ringway.OtherShard`, and limits, tracked jobs and schedules with
        :class:`ringway.Conflict`.
        """
        try:
            number = await self.ask(lambda queue: requests.rename(queue, name))
        except OtherShard:
            number = await move_to_name(self._client, self, name)
        self._client.bound.rename(self.name, name)
        self._setup = self._client.setups.rename(self._setup, name, number)
        self.name = name
        self._place = _Place(number, self._carrier.engine.losses)

    async def pause(self, what: Pause = "both") -> None:
        """Pauses puts, takes, or both, until :meth:`resume`. What was paused stays paused."""
        if what in ("puts", "takes") and (await self.describe()).paused not in ("nothing", what):
            what = "both"
        await self.ask(lambda queue: requests.pause(queue, what))

    async def resume(self) -> None:
        """Resumes puts and takes."""
        await self.pause("nothing")

    async def purge(self) -> int:
        """Removes all ready messages and returns their number."""
        return await self.ask(requests.purge)

    async def delete(self) -> int:
        """Deletes the queue and returns the number of its messages."""
        with removing(self._forget):
            return await self.ask(requests.delete)

    def _forget(self) -> None:
        self._setup.take()
        self._client.setups.keep(self._setup)
        self._client.bound.remove(self.name)

    async def stat(self) -> dict[str, int]:
        """The queue's figures, such as ``ready`` and ``puts``; see docs/protocol-reference.md."""
        return (await self.ask(requests.stat))[0]

    async def groups(self) -> list[GroupFigures]:
        """The consumer groups with their figures."""
        return await self.ask(requests.groups)

    async def group(
        self,
        name: str,
        start: Start = "earliest",
        *,
        paused: bool = False,
        single_active: bool = False,
    ) -> Group:
        """Creates a consumer group, or finds it. It gets every message from its start on.

        ``start`` is the earliest or latest message, a sequence, or a time.
        """
        group = Group(self, self._carrier, name, start, paused, single_active)
        await group.declare()
        return group

    async def open_group(self, name: str) -> Group:
        """Finds a group without changing it. :class:`ringway.NoSuchGroup` if there is none."""
        group = Group(self, self._carrier, name, None, False, False)
        await group.declare()
        return group

    async def bind(self, pattern: str) -> bool:
        """Binds the queue to a pattern: it gets all messages that are published under matching
        names. Returns whether the binding is new."""
        changed = await self.ask(lambda queue: requests.bind(queue, pattern))
        self.remember("binding", pattern, partial(requests.bind, pattern=pattern))
        self._client.bound.add(self, pattern)
        return changed > 0

    async def unbind(self, pattern: str) -> bool:
        """Removes a binding, and returns whether it existed."""

        def forget() -> None:
            self.remember("binding", pattern, None)
            self._client.bound.remove(self.name, pattern)

        with removing(forget):
            return await self.ask(lambda queue: requests.unbind(queue, pattern)) > 0

    async def remove(self, sequences: Sequence[int] | int) -> Removed:
        """Removes up to 1,024 messages by their sequences, for example to cancel delayed ones."""
        return await self.ask(lambda queue: requests.remove(queue, sequences))

    async def move(
        self,
        to: Queue | None = None,
        *,
        header: tuple[str, Text] | None = None,
        allow_partial: bool = False,
    ) -> Moved:
        """Moves the messages that wait now: all, or those with this header and value.

        Without ``to``, dead letters return to the queues from which they came.
        :class:`ringway.MoveIncomplete` if some have to stay, unless ``allow_partial`` is set.
        """
        allow_partial = arguments.switch(allow_partial, "allow_partial")
        wanted = arguments.pairs([header], "header")[0] if header is not None else None
        if to is not None and not hasattr(to, "confirm"):
            raise InvalidArgument(f"to is {to!r}: pass a queue, as client.open(name) returns it")
        name = (await to.describe()).name if to else None
        moved = await self._move({"to": name, "redrive": to is None}, wanted)
        return moved.checked(allow_partial)

    async def redrive(
        self, *, header: tuple[str, Text] | None = None, allow_partial: bool = False
    ) -> Moved:
        """Brings the dead letters of this queue back, also from the queue of ``dead_letters``. It
        raises as :meth:`move` does."""
        allow_partial = arguments.switch(allow_partial, "allow_partial")
        wanted = arguments.pairs([header], "header")[0] if header is not None else None
        moved = await self._move({"dead_letters": True, "redrive": True}, wanted)
        return moved.checked(allow_partial)

    async def _move(self, task: dict[str, Any], header: tuple[str, bytes] | None) -> Moved:
        """Lets the server move messages, and waits for the end."""
        if header and not header[0]:
            raise InvalidArgument("header has no name: leave it out to move all messages")
        task |= {"id": token_hex(8), "header": header and [header[0], list(header[1])]}
        try:
            return await self._follow_move(task)
        except (Exception, GeneratorExit):
            raise
        except BaseException:  # Ctrl-C, or a cancelled task
            with suppress(Exception):
                await self.control("queue", {"cancel_move": task["id"]}, 2)
            raise

    async def _follow_move(self, task: dict[str, Any]) -> Moved:
        waiting, absence = Waiting(None), Absence(self._carrier)
        while True:
            task["wait_ms"], _ = waiting.next_request()
            limit = self._carrier.engine.deadline(None).left(task["wait_ms"] / 1000)
            try:
                reply = await self.ask(partial(requests.move_task, task=task), limit)
            except Draining as error:  # the move continues when its Raft group is back
                await absence.pause(error, inf)
                continue
            if reply["state"] == "completed":
                return Moved(reply["moved"], reply["refused"], False)
            if reply["state"] != "running":
                raise Conflict(f"the move has ended early, after {reply['moved']} messages")
            await self.sleep(waiting.pause())

    async def request(self, payload: Text, *, timeout: Seconds | None = None) -> bytes:
        """Puts a request and waits for the answer of a worker (``message.reply``).

        :class:`ringway.JobFailed` with the last error if the request has become a dead letter.
        """
        call = await self._client.requester.call(self, NewMessage(payload), timeout, False)
        return await call.result()

    async def call(
        self,
        payload: Body,
        *,
        session: Text | None = None,
        headers: Mapping[str, Text] | None = None,
        timeout: Seconds | None = None,
        id: Label | None = None,
        attempts: int | None = None,
    ) -> Call:
        """Puts a job for a worker pool (``ringway work``) and waits for its progress and result.

        Jobs of one session go to the same worker while it is alive. An exception of the worker
        ends the call, unless ``attempts``, the pool or the queue allow more than one. Without a
        ``timeout``, that of the client begins again with each progress.
        """
        extra: dict[str, Text] = dict(headers or {})
        if session is not None:
            extra[SESSION] = session
        if attempts is not None:
            extra[ATTEMPTS] = str(arguments.whole(attempts, "attempts", least=1))
        return await self.call_with(payload, NewMessage(id=id, headers=extra), timeout)

    async def call_with(self, payload: Body, job: NewMessage, timeout: Timeout) -> Call:
        """Like :meth:`call`, for a job with the attributes of a message."""
        with Reading(payload) as reading:
            body, blob = await store(self._carrier, self.ask, payload, timeout)
            job = replace(job, payload=body, blob=blob)
            call = await self._client.requester.call(self, job, timeout)
        call.reading = reading
        return call

    async def declare(self, patch: dict[str, Any], timeout: Timeout = None) -> _Place:
        """Finds the queue for the first time. If the object may do so, it creates the queue with
        options that are the fields of a request."""
        engine, setups = self._carrier.engine, self._client.setups
        deadline = engine.deadline(timeout)
        if setups.may_be_lost(self.name, engine.losses):
            # A restart shows only on a new connection. Earlier declarations have to come first.
            await self._carrier.call(requests.ping(), deadline)
            await self._repeat_declarations(deadline)
        losses = engine.losses
        try:
            if self._setup.is_declared:
                number = await self._create(patch, deadline)
            else:
                number = await self._open(deadline)
        except NoSuchQueue:
            setups.forget(self.name, engine.dataset)
            raise
        await self._repeat_declarations(deadline)  # some may have waited for this queue
        place = self._settle_in(number, losses)
        self._remember_options(patch)
        return place

    async def _create(self, patch: dict[str, Any], deadline: Deadline) -> int:
        if not patch:
            partition = self._carrier.engine.partition_of(self.name)
            return await self._carrier.call(requests.declare(self.name, None, partition), deadline)
        return int((await self._carrier.call(self._declaration(patch), deadline))["queue"])

    async def _open(self, deadline: Deadline) -> int:
        partition = self._carrier.engine.partition_of(self.name)
        return await self._carrier.call(requests.open_queue(self.name, partition), deadline)

    def _declaration(self, patch: dict[str, Any], **fields: object) -> Request[Any]:
        declare = {"name": self.name, "options": patch, **fields}
        request = requests.control(FIRST_PARTITION, "declare", declare)
        return replace(request, partition=self._carrier.engine.partition_of(self.name))

    async def declare_or_update(self, patch: dict[str, Any]) -> None:
        """Like :meth:`declare`, but changes the given options if the queue has other values."""
        try:
            await self.declare(patch)
        except Conflict:
            await self.declare({})
            await self._change("update", patch)
        self._setup.updated.update(only(patch, features=False))

    def _remember_options(self, patch: dict[str, Any]) -> None:
        self._setup.options = self._setup.options | patch
        self._client.setups.keep(self._setup)

    async def control(self, name: str, value: object, timeout: Timeout = None) -> Any:
        """Sends a request of job control."""
        return await self.ask(lambda queue: requests.control(queue, name, value), timeout)

    async def wait_for_job(self, wait: dict[str, Any], timeout: Timeout) -> Any:
        """Sends one request of a wait."""

        def request(queue: int) -> Request[Any]:
            look = requests.control(queue, "show", wait["id"])
            return requests.sleeping(requests.control(queue, "wait", wait), look)

        return await self.ask(request, timeout)

    async def sleep(self, seconds: float) -> None:
        """Waits between two requests."""
        await self._carrier.sleep(seconds)

    async def ask(
        self,
        make: Callable[[int], Request[T]],
        timeout: Timeout = None,
        found_again: Callable[[Timeout], Coroutine[Any, Any, None]] | None = None,
    ) -> T:
        """Sends the request that ``make`` builds from the queue's id.

        ``found_again`` is called first if the server was restarted in between.
        """
        deadline = self._carrier.engine.deadline(timeout)
        place = await self.find(deadline)
        try:
            return await self._carrier.call(make(place.id), deadline)
        except NoSuchQueue:
            if place.losses == self._carrier.engine.losses:
                await self._forget_if_deleted(place, deadline)
                raise
        place = await self._find_again(deadline)
        if found_again:
            await found_again(deadline)
        return await self._carrier.call(make(place.id), deadline)

    async def confirm_parts(self, timeout: Timeout = None) -> tuple[int, int]:
        """From now on, earlier connections do not explain a refusal of the queue's id."""
        losses = self._carrier.engine.losses
        number, parts = await super().confirm_parts(timeout)
        if (place := self._place) and place.id == number and place.losses < losses:
            self._place = replace(place, losses=losses)
        return number, parts

    async def find(self, timeout: Timeout = None) -> _Place:
        """Declares or opens the queue once, and again after a restart has lost it."""
        if place := self._place:
            return place
        if not self._was_found:
            return await self.declare({}, timeout)
        engine = self._carrier.engine
        deadline, losses = engine.deadline(timeout), engine.losses
        if self._setup.is_in(engine.dataset):
            return await self._find_by_name(deadline)
        number = await self._repeat_options(deadline)
        if number != self._setup.queue:
            await self._repeat_parts(number, deadline)
        return self._settle_in(number, losses)

    def _settle_in(self, number: int, losses: int) -> _Place:
        """Notes the queue's id. The object takes the setup of the client's other ones."""
        self._dataset = self._carrier.engine.dataset
        self._setup = self._client.setups.share(self.name, self._setup, number, self._dataset)
        self._place = place = _Place(number, losses)
        self._was_found = True
        return place

    async def _repeat_declarations(self, deadline: Deadline) -> None:
        """Repeats all declarations of the client that a restart has lost. A queue that refuses them
        gets them again when it is used."""
        engine = self._carrier.engine
        for setup in self._client.setups.lost(self.name, engine.losses, engine.dataset):
            queue = Queue(self._client, setup.name, False)
            queue._setup, queue._was_found = setup, True
            try:
                await queue.find(deadline)
            except Refused as error:
                if queue.name != self.name:
                    log.warning("after a restart, the queue %s is not back: %s", queue.name, error)

    async def _repeat_options(self, deadline: Deadline) -> int:
        """Finds or creates the queue with the client's options, and returns its id."""
        setup = self._setup
        if not setup.is_declared:
            number = await self._open(deadline)
            if setup.options and number != setup.queue:
                alter = requests.control(number, "alter", setup.options)
                await self._repeat("its options", alter, deadline)
            return number
        try:
            return await self._create(setup.options, deadline)
        except (Conflict, Forbidden) as refusal:
            try:
                number = await self._open(deadline)
            except NoSuchQueue:
                raise refusal from None
        if number == setup.queue:
            return number
        # Another program has declared it first. The server decides which options are safe.
        wanted = {name: value for name, value in setup.options.items() if name != "level"}
        request = self._declaration(wanted, restores=True, updated=sorted(setup.updated))
        if defined := await self._repeat("its options", request, deadline):
            restored = values_of(defined["options"])
            for name, value in values_of(only(wanted, features=False)).items():
                if restored.get(name, value) != value:
                    sentence = "after a restart, %s of the queue %s is no longer %s"
                    log.warning(sentence, name, self.name, value)
        return number

    async def _repeat_parts(self, number: int, deadline: Deadline) -> None:
        for (kind, name), make in self._setup.ordered_parts():
            if not await self._has_part(number, kind, name, deadline):
                await self._repeat(f"the {kind} {name}", make(number), deadline)

    async def _has_part(self, number: int, kind: Kind, name: str, deadline: Deadline) -> bool:
        """Whether a schedule or definition exists. Another program may have set a newer one."""
        with suppress(Conflict, Forbidden):
            if kind == "schedule":
                request = requests.control(number, "schedules", {"name": name})
                return bool((await self._carrier.call(request, deadline))["schedules"])
            if kind == "workflow":
                look = requests.workflow(number, flows.ask("definition", {}))
                return bool(await self._carrier.call(look, deadline))
        return False

    async def _repeat(self, what: str, request: Request[T], deadline: Deadline) -> T | None:
        """Repeats a declaration. Logs a refusal that another attempt would get too."""
        try:
            return await self._carrier.call(request, deadline)
        except NoSuchGroup:  # another program has deleted the default group too
            return None
        except Refused as error:
            if isinstance(error, NoSuchQueue) or error.retry_after is not None:
                raise
            log.warning("the queue %s has lost %s in a restart: %s", self.name, what, error)
            return None

    def known_id(self) -> int | None:
        """The id that the queue had last; None while it has to be found again."""
        place = self._place
        return place.id if place else None

    def remember(self, kind: Kind, name: str, request: Make | None) -> None:
        """Keeps the request that repeats a part of the queue after a restart; None forgets it."""
        if request:
            self._setup.parts[kind, name] = request
        elif not self._setup.parts.pop((kind, name), None):
            return
        self._client.setups.keep(self._setup)

    def remembered(self, kind: Kind, name: str) -> Make | None:
        """The request for a part that the client has declared."""
        return self._setup.parts.get((kind, name))

    async def describe_once(self, timeout: Timeout = None) -> Description:
        """The description of the queue, which is requested once."""
        deadline = self._carrier.engine.deadline(timeout)
        place = await self.find(deadline)
        return place.description or await self._describe(deadline)

    async def opened_anew(self, timeout: Timeout = None) -> Queue:
        """The queue that has this name now. It is not created."""
        queue = Queue(self._client, self.name, False)
        await queue.find(timeout)
        return queue

    async def _put_jobs(self, records: list[bytes], have_ids: bool, timeout: Timeout) -> Placed:
        """Puts records that may have ids."""
        records = self._carrier.engine.holdings.name_in(records)
        return await self._put(records, have_ids, timeout)

    async def _put(self, records: list[bytes], have_ids: bool, timeout: Timeout) -> Placed:
        """Puts records. This is :meth:`ask` with fewer calls, since it runs for each message."""
        carrier = self._carrier
        deadline = carrier.engine.deadline(timeout)
        place = self._place
        if place is None or (description := place.description) is None:
            with carrier.long_put():
                await self.describe_once(deadline)
                return await self._put(records, have_ids, deadline)
        options = description.options
        # A spread queue detects repeats only by deduplication ids.
        is_numbered = options.dedup > 0 and description.parts == 1
        producer = self._client.producer() if is_numbered else None
        repeat_for = options.dedup_ids if is_numbered or have_ids else 0
        held = options.wait_max if options.when_full == "hold" else 0
        request = requests.put(place.id, records, producer, repeat_for, held)
        try:
            if description.parts > 1:
                to = place.id, description
                placed = await self._put_to_part(request, to, len(records), deadline)
            else:
                placed = await carrier.put(request, deadline)
        except NoSuchQueue:
            if place.losses == carrier.engine.losses:
                await self._forget_if_deleted(place, deadline)
                raise
        else:
            if self._spreading.count_put():
                await self._follow_spreading()
            return placed
        # The queue that has the name now may not recognize a repeat in the same way.
        await self._find_again(deadline)
        return await self._put(records, have_ids, deadline)

    async def _follow_spreading(self) -> None:
        with suppress(RingwayError):
            await self._describe(_ANSWER_SECONDS)

    async def _put_to_part(
        self,
        request: Request[Placed],
        place: tuple[int, Description],
        messages: int,
        deadline: Deadline,
    ) -> Placed:
        """Puts to the part whose turn it is. Only puts on one connection keep their order."""
        engine, (queue, description) = self._carrier.engine, place
        turns = engine.spreadings.setdefault(self.name, self._spreading)
        options = description.options
        turn = turns.next_part(messages, options.messages_max, options.bytes_max)
        part = (engine.first_part + turn) % description.parts
        engine.at_part(request, queue, part)
        if description.options.spread_order == "relaxed":
            return await self._carrier.put(request, deadline)
        turns.in_flight.append(None)
        try:
            return await self._carrier.put(request, deadline)
        finally:
            turns.in_flight.pop()

    async def _find_again(self, deadline: Deadline) -> _Place:
        """Finds the queue after its id was refused. The refused request had no effect, so it can be
        repeated with the new id."""
        if not self._has_lost_queue():
            # Either the refusal has concerned another queue in the request, or this one was
            # deleted, or another object has restored it.
            return await self._find_by_name(deadline)
        await self._repeat_declarations(deadline)
        self._place = None
        return await self.find(deadline)

    async def _find_by_name(self, deadline: Deadline) -> _Place:
        """Finds the queue on a server that has had all of its declarations."""
        losses, setup = self._carrier.engine.losses, self._setup
        try:
            number = await self._open(deadline)
        except NoSuchQueue:
            if self._has_lost_queue():  # during this request
                return await self._find_again(deadline)
            self._note_deletion()
            raise
        if self._has_lost_queue():
            return await self._find_again(deadline)
        if number != setup.queue:
            # The groups, bindings and schedules of the deleted queue do not concern its successor.
            if setup.options or setup.parts:
                log.warning("the queue %s was replaced, and has lost its setup", self.name)
            self._client.bound.drop(self)
            setup.parts = {}
        return self._settle_in(number, losses)

    async def _forget_if_deleted(self, place: _Place, deadline: Deadline) -> None:
        """The refusal of a request may have concerned another queue in it."""
        if self._setup.is_empty or self._setup.queue != place.id:
            return
        with suppress(RingwayError):
            try:
                await self._carrier.call(requests.describe(place.id), deadline)
            except NoSuchQueue:
                self._note_deletion()

    def _note_deletion(self) -> None:
        """Keeps a later restart from restoring a queue that is gone, unless a restart is why."""
        if not self._has_lost_queue():
            self._setup.take()
            self._client.bound.drop(self)

    def _has_lost_queue(self) -> bool:
        """Whether the queue was found on another server, or before a restart that has lost it."""
        return not self._setup.is_in(self._carrier.engine.dataset)

    async def _describe(self, timeout: Timeout) -> Description:
        description = await self.ask(requests.describe, timeout)
        if self._place:
            self._place = self._place.described(description)
        return description
