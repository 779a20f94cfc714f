"""A queue: putting messages, its options, and its consumer groups."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from functools import partial
from math import inf
from secrets import token_hex
from time import monotonic, time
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
from ringway.core import arguments, requests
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
from ringway.core.job import SESSION
from ringway.core.options import Options, OptionValues, only, options_of, patch_of, values_of
from ringway.core.records import BATCH_BYTES_MAX, PAYLOAD_BYTES_MAX, NewMessage, plain_record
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
from ringway.core.setup import Setup
from ringway.core.sources import Reading
from ringway.core.waiting import Waiting
from ringway.errors import (
    Conflict,
    Draining,
    Fate,
    Forbidden,
    InvalidArgument,
    InvalidOption,
    NoSuchGroup,
    NoSuchQueue,
    OtherShard,
    RingwayError,
    TooLarge,
    Unsupported,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ringway.aio.client import Client

log = logging.getLogger("ringway")
T = TypeVar("T")
_ANSWER_SECONDS = 0.1
"""A put that is confirmed waits no longer for a new description of its queue."""


def _clocks() -> tuple[float, float]:
    """The first clock stops while the host sleeps, the second can be set."""
    return monotonic(), time()


@dataclass(frozen=True, slots=True)
class _Place:
    """The id of the queue, when it was found, and how many connections had ended by then."""

    id: int
    losses: int
    description: Description | None = None
    found: tuple[float, float] = field(default_factory=_clocks)
    single_put: Request[Placed] | None = None
    """A put of one message that lacks its record, if all such puts are alike."""

    def described(self, description: Description) -> _Place:
        """The place with a new description."""
        options, like = description.options, None
        if description.parts == 1 and not options.dedup and options.when_full != "hold":
            like = requests.put(self.id, [b""])
        return replace(self, description=description, single_put=like)

    def age(self) -> float:
        """Seconds since the queue was found."""
        return max(now - then for now, then in zip(_clocks(), self.found, strict=True))


class Queue(Source, Scheduled):
    """Made by :meth:`Client.declare` and :meth:`Client.open`.

    It keeps the queue's id. If the server has lost its queues in a restart, the client declares or
    opens the queue by name as it did before. A queue that was deleted is not declared again.
    """

    def __init__(self, client: Client, name: str, declare: bool, options: Options | None) -> None:
        super().__init__(client.carrier, name)
        self._client = client
        self._was_found = False
        self._dataset: int | None = None
        self._setup = Setup(is_declared=declare, options=options)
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
                return await self._put([record], dedup_id is not None, timeout)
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
        return await self._put([message.record()], dedup_id is not None, timeout)

    async def put_many(
        self,
        messages: Text | NewMessage | Iterable[Text | NewMessage],
        *,
        timeout: Seconds | None = None,
    ) -> Placed:
        """Puts messages of up to 64 KiB each and 1 MiB together: all of them or none.

        If the queue has a deduplication window (``dedup``), the put is repeated after a lost
        connection.
        """
        with Reading(messages):
            return await self._put_batch(as_messages(messages), timeout)

    async def _put_batch(self, batch: Iterable[NewMessage], timeout: Timeout) -> Placed:
        records, have_ids = [], True
        for message in batch:
            records.append(message.record())
            have_ids = have_ids and message.dedup_id is not None
        if not records:
            return Placed(())
        if sum(map(len, records)) > BATCH_BYTES_MAX:
            error = TooLarge("a batch has 1 MiB at most: put it in several")
            error.fate = Fate.NOT_SENT
            raise error
        return await self._put(records, have_ids, timeout)

    async def put_records(self, records: list[bytes]) -> Placed:
        """Like :meth:`put_many`, for encoded messages that have deduplication ids."""
        return await self._put(records, True, None)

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
        patch = patch_of(changes)
        if defined := await self.ask(lambda queue: requests.patch(queue, "alter", patch)):
            self._remember(patch, defined["options"])
        else:  # the server knows no patches
            await self.configure(only(patch, features=True))
            if values := values_of(only(patch, features=False)):
                options = options_of(asdict((await self.describe()).options) | values)
                await self.ask(lambda queue: requests.alter(queue, options))
                self._remember(patch, patch_of(asdict(options)))
        await self.describe()

    async def options(self) -> dict[str, Any]:
        """The values of all options and controls, as :meth:`alter` takes them."""
        if defined := await self.ask(lambda queue: requests.patch(queue, "options", {})):
            return values_of(defined["options"])
        return asdict((await self.describe()).options) | asdict(await self.controls())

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
        self.name = name
        self._place = _Place(number, self._carrier.engine.losses)
        self._setup = self._client.setups[number] = self._setup.take()
        self._setup.queue = number

    async def pause(self, what: Pause = "both") -> None:
        """Pauses puts, takes, or both, until :meth:`resume`."""
        await self.ask(lambda queue: requests.pause(queue, what))
        paused = partial(requests.pause, what=what)
        self.restore("pause", paused if what != "nothing" else None)

    async def resume(self) -> None:
        """Resumes puts and takes."""
        await self.pause("nothing")

    async def purge(self) -> int:
        """Removes all ready messages and returns their number."""
        return await self.ask(requests.purge)

    async def delete(self) -> int:
        """Deletes the queue and returns the number of its messages."""
        messages = await self.ask(requests.delete)
        self._setup.take()
        self._client.bound.remove(self.name)
        return messages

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
        self.restore(f"bind {pattern}", partial(requests.bind, pattern=pattern))
        self._client.bound.add(self, pattern)
        return changed > 0

    async def unbind(self, pattern: str) -> bool:
        """Removes a binding, and returns whether it existed."""
        changed = await self.ask(lambda queue: requests.unbind(queue, pattern))
        self.restore(f"bind {pattern}", None)
        self._client.bound.remove(self.name, pattern)
        return changed > 0

    async def remove(self, sequences: Sequence[int] | int) -> Removed:
        """Removes up to 1,024 messages by their sequences, for example to cancel delayed ones."""
        return await self.ask(lambda queue: requests.remove(queue, sequences))

    async def move(
        self, to: Queue | None = None, *, header: tuple[str, Text] | None = None
    ) -> Moved:
        """Moves the messages that wait now: all, or those with this header and value.

        Without ``to``, dead letters return to the queues from which they came.
        """
        wanted = arguments.pairs([header], "header")[0] if header is not None else None
        if to is not None and not hasattr(to, "confirm"):
            raise InvalidArgument(f"to is {to!r}: pass a queue, as client.open(name) returns it")
        name = (await to.describe()).name if to else None
        if moved := await self._move({"to": name, "redrive": to is None}, wanted):
            return moved
        # The server is too old to move by itself. Messages that arrive meanwhile are not counted.
        total, count, refused = (await self.stat())["messages"], 0, 0
        while count < total:
            target, limit = await to.confirm() if to else 0, min(total - count, 1024)
            part = await self.ask(
                partial(requests.move, to=target, limit=limit, redrive=to is None, header=wanted)
            )
            count, refused = count + part.moved, refused + part.refused
            if not part.more:
                break
        return Moved(count, refused, False)

    async def redrive(self, *, header: tuple[str, Text] | None = None) -> Moved:
        """Brings the dead letters of this queue back, also from the queue of ``dead_letters``."""
        wanted = arguments.pairs([header], "header")[0] if header is not None else None
        if moved := await self._move({"dead_letters": True, "redrive": True}, wanted):
            return moved
        raise Unsupported("the server is too old for this: call move() on the dead-letter queue")

    async def _move(self, task: dict[str, Any], header: tuple[str, bytes] | None) -> Moved | None:
        """Lets the server move messages, and waits for the end. None if it is too old for that."""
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

    async def _follow_move(self, task: dict[str, Any]) -> Moved | None:
        waiting, absence, has_begun = Waiting(None), Absence(self._carrier), False
        while True:
            task["wait_ms"], _ = waiting.next_request()
            limit = self._carrier.engine.deadline(None).left(task["wait_ms"] / 1000)
            try:
                reply = await self.ask(partial(requests.move_task, task=task), limit)
            except Draining as error:  # the move continues when its Raft group is back
                await absence.pause(error, inf)
                continue
            if reply is None and has_begun:
                raise Conflict(requests.OLDER_HOST)
            has_begun = True
            if reply is None or reply["state"] == "completed":
                return Moved(reply["moved"], reply["refused"], False) if reply else None
            if reply["state"] != "running":
                raise Conflict(f"the move has ended early, after {reply['moved']} messages")
            await self.sleep(waiting.pause())

    async def request(self, payload: Text, *, timeout: Seconds | None = None) -> bytes:
        """Puts a request and waits for the answer of a worker (``message.reply``).

        :class:`ringway.JobFailed` with the last error if the request has become a dead letter.
        """
        return await self._client.requester.request(self, payload, timeout)

    async def call(
        self,
        payload: Body,
        *,
        session: Text | None = None,
        headers: Mapping[str, Text] | None = None,
        timeout: Seconds | None = None,
    ) -> Call:
        """Puts a job for a worker pool (``ringway work``) and waits for its progress and result.

        Jobs of one session go to the same worker while it is alive.
        """
        extra: dict[str, Text] = dict(headers or {})
        if session is not None:
            extra[SESSION] = session
        with Reading(payload) as reading:
            body = await store(self._carrier, self.ask, payload, timeout)
            call = await self._client.requester.call(self, body, extra, timeout)
        call.reading = reading
        return call

    async def declare(self, patch: dict[str, Any]) -> None:
        """Creates or finds the queue, with options that are the fields of a request."""
        losses = self._carrier.engine.losses
        if patch and (defined := await self._carrier.call(self._declaration(patch))):
            self._place, self._was_found = _Place(defined["queue"], losses), True
            self._dataset = self._carrier.engine.dataset
            self._share_setup(defined["queue"])
            self._remember(patch, defined["options"])
            return
        # Without options, or for a server that knows no patches.
        values = values_of(only(patch, features=False))
        self._setup.options = options_of(values) if values else None
        await self.find()
        await self.configure(only(patch, features=True))

    def _declaration(self, patch: dict[str, Any], **fields: object) -> Request[Any]:
        declare = {"name": self.name, "options": patch, **fields}
        request = requests.patch(FIRST_PARTITION, "declare", declare)
        return replace(request, partition=self._carrier.engine.partition_of(self.name))

    async def declare_or_update(self, patch: dict[str, Any]) -> None:
        """Like :meth:`declare`, but changes the given options if the queue has other values."""
        try:
            await self.declare(patch)
        except Conflict:
            await self.declare({})
            await self.alter(**values_of(patch))
        self._setup.updated.update(only(patch, features=False))

    def _remember(self, patch: dict[str, Any], result: dict[str, Any]) -> None:
        """Keeps the result of a patch for a server that loses its queues."""
        setup = self._setup
        if only(patch, features=False):
            level = patch.get("level", setup.options.level if setup.options else None)
            setup.options = options_of(values_of(only(result, features=False)) | {"level": level})
        if controls := only(patch, features=True):
            setup.controls |= controls
            # Older servers know only "configure", which gets no new options.
            request = "alter" if "strict_declare" in setup.controls else "configure"
            configure = partial(requests.control, name=request, value=setup.controls)
            self.restore("controls", configure)

    async def configure(self, controls: dict[str, Any]) -> None:
        """Sets controls, which are the fields of a request, now and after the queue was lost."""
        if not controls:
            return
        try:
            await self.control("configure", controls)
        except Forbidden:
            # As with options, each user of a queue may declare the values that it has.
            present = await self.control("controls", {})
            if any(str(present.get(name, 0)) != str(it or 0) for name, it in controls.items()):
                raise
            return
        self._remember(controls, controls)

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
        place = await self._find_again(place, deadline)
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
        """Declares or opens the queue once, and restores its groups and bindings."""
        if self._place is None:
            deadline = self._carrier.engine.deadline(timeout)
            losses = self._carrier.engine.losses
            partition = self._carrier.engine.partition_of(self.name)
            if self._setup.is_declared:
                request = requests.declare(self.name, self._setup.options, partition)
            else:
                request = requests.open_queue(self.name, partition)
            try:
                number = await self._carrier.call(request, deadline)
            except Conflict:
                if not self._was_found:
                    raise
                # After a restart another program has declared it with other options.
                request = requests.open_queue(self.name, partition)
                number = await self._carrier.call(request, deadline)
                if number != self._setup.queue:
                    await self._update_again(deadline)
            place, dataset = _Place(number, losses), self._carrier.engine.dataset
            if not self._was_found:
                self._share_setup(number)
            elif number != self._setup.queue:
                await self._set_up_again(number, deadline)
            self._place, self._was_found, self._dataset = place, True, dataset
        return self._place

    def _share_setup(self, number: int) -> None:
        """Notes the queue's id. A new object takes the setup of the client's other ones."""
        shared = self._client.setups.setdefault(number, self._setup)
        shared.is_declared |= self._setup.is_declared
        shared.options = shared.options or self._setup.options
        self._setup, shared.queue = shared, number

    async def _set_up_again(self, number: int, deadline: Timeout) -> None:
        for request in self._setup.requests(number):
            # Another program has changed the groups, or only another user may set the controls.
            with suppress(Conflict, Forbidden, NoSuchGroup):
                await self._carrier.call(request, deadline)
        if "pause" in self._setup.parts:
            log.warning("after a restart, the queue %s is paused again", self.name)
        self._setup.queue = number
        self._client.setups.setdefault(number, self._setup)

    async def _update_again(self, deadline: Timeout) -> None:
        """Gives the queue its options back after another program has declared it first.

        The server decides which of them are safe.
        """
        wanted = patch_of(asdict(self._setup.options or Options()))
        wanted.pop("level", None)
        request = self._declaration(wanted, restores=True, updated=sorted(self._setup.updated))
        try:
            defined = await self._carrier.call(request, deadline)
        except (Forbidden, InvalidOption, Unsupported) as error:
            log.warning("the queue %s has lost its options in a restart: %s", self.name, error)
            return
        restored = values_of(defined["options"]) if defined else {}
        for name, value in values_of(wanted).items():
            if restored.get(name, value) != value:
                sentence = "after a restart, %s of the queue %s is no longer %s"
                log.warning(sentence, name, self.name, value)

    def known_id(self) -> int | None:
        """The id that the queue had last; None while it has to be found again."""
        place = self._place
        return place.id if place else None

    def restore(self, what: str, request: Callable[[int], Request[Any]] | None) -> None:
        """Stores a request that restores a part of the queue after a restart; None removes it."""
        self._setup.parts.pop(what, None)
        if request:
            self._setup.parts[what] = request

    async def describe_once(self, timeout: Timeout = None) -> Description:
        """The description of the queue, which is requested once."""
        deadline = self._carrier.engine.deadline(timeout)
        place = await self.find(deadline)
        return place.description or await self._describe(deadline)

    async def opened_anew(self, timeout: Timeout = None) -> Queue:
        """The queue that has this name now. It is not created."""
        queue = Queue(self._client, self.name, False, None)
        await queue.find(timeout)
        return queue

    async def wait_max(self, timeout: Timeout = None) -> float:
        """The longest wait of a take, in seconds."""
        return (await self.describe_once(timeout)).options.wait_max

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
        repeat_for = options.dedup if is_numbered or have_ids else 0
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
        place = await self._find_again(place, deadline)
        request = requests.put(place.id, records, producer, repeat_for, held)
        return await carrier.put(request, deadline)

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

    async def _find_again(self, place: _Place, deadline: Deadline) -> _Place:
        """Finds the queue after its id was refused. The refused request had no effect, so it can be
        repeated with the new id."""
        if await self._has_lost_queues(place, deadline):
            self._place = None
            return await self.find(deadline)
        # Either the refusal has concerned another queue in the request, or this one was deleted.
        engine = self._carrier.engine
        losses, setup = engine.losses, self._setup
        request = requests.open_queue(self.name, engine.partition_of(self.name))
        try:
            number = await self._carrier.call(request, deadline)
        except NoSuchQueue:
            await self._forget_if_deleted(place, deadline)
            self._setup = Setup()
            raise
        if number != setup.queue:
            # The groups, bindings and pauses of the deleted queue do not concern its successor.
            if setup.options or setup.parts:
                log.warning("the queue %s was replaced, and has lost its setup", self.name)
            self._client.bound.drop(self)
            self._setup = Setup(is_declared=setup.is_declared, options=setup.options)
            self._share_setup(number)
        self._place = place = _Place(number, losses)
        return place

    async def _forget_if_deleted(self, place: _Place, deadline: Deadline) -> None:
        """Keeps a later restart from restoring a deleted queue. The refusal of a request may have
        concerned another queue in it."""
        setup = self._setup
        if not (setup.is_declared or setup.parts):
            return
        with suppress(RingwayError):
            try:
                await self._carrier.call(requests.describe(place.id), deadline)
            except NoSuchQueue:
                if not await self._has_lost_queues(place, deadline):
                    setup.take()
                    self._client.bound.drop(self)

    async def _has_lost_queues(self, place: _Place, deadline: Deadline) -> bool:
        """Whether the queue was found on another server, or before a restart that has lost it."""
        if self._dataset and (dataset := self._carrier.engine.dataset):
            return dataset != self._dataset
        # An older server shows only its age.
        figures = (await self._carrier.call(requests.stat(), deadline))[0]
        # The queues are as old as the data directory, if there is one.
        age_ms = max(figures.get("uptime_ms", 0), figures.get("data_age_ms", 0))
        return age_ms / 1000 <= place.age()

    async def _describe(self, timeout: Timeout) -> Description:
        description = await self.ask(requests.describe, timeout)
        if self._place:
            self._place = self._place.described(description)
        return description
