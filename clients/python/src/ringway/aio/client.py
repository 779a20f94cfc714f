"""The client, with all requests that do not concern a single queue."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from ringway.aio.bound import Bound
from ringway.aio.carrier import Carrier
from ringway.aio.flow import Flow
from ringway.aio.message import as_messages
from ringway.aio.queue import Queue
from ringway.aio.replying import Requester
from ringway.core import arguments, requests
from ringway.core.arguments import Seconds, Text, forever, switch
from ringway.core.control import FIRST_PARTITION, Schedule, read_schedule
from ringway.core.deadline import Timeout
from ringway.core.options import OptionValues, patch_of
from ringway.core.records import NewMessage
from ringway.core.replies import Binding, Listed, Published
from ringway.core.setup import Setups
from ringway.core.sources import Reading
from ringway.errors import InvalidArgument
from ringway.network.engine import State
from ringway.network.settings import (
    Settings,
    hosts_of,
    is_encrypted,
    read_token,
    token_of,
    variable,
)

if TYPE_CHECKING:
    import ssl
    from os import PathLike

    from typing_extensions import Unpack

    Path = str | PathLike[str]


def connect(
    address: str | None = None,
    *,
    token: Text | None = b"",
    timeout: Seconds = Settings.timeout,
    connect_timeout: Seconds = Settings.connect_timeout,
    heartbeat: Seconds = Settings.heartbeat,
    idle: Seconds = Settings.idle,
    token_file: Path | None = None,
    tls: bool | ssl.SSLContext | None = None,
    ca: Path | None = None,
    cert: Path | None = None,
    key: Path | None = None,
) -> Client:
    """A client for the server at this address. It connects at the first request, not here.

    Without an address it connects as the command line does: to ``RINGWAY_ADDRESS``, or else to
    127.0.0.1:7311, with the token and the certificates of the environment.

    ``timeout`` applies to calls without a timeout of their own. All times are seconds.

    Connections are encrypted if ``tls`` is true, or if the address begins with ``ringways://``.
    ``ca`` is a file with the authorities to trust in place of those that the host trusts, and
    ``cert`` and ``key`` are the files of a certificate for servers that ask for one.
    """
    wants_tls: object = tls
    if address is None:
        address = variable("ADDRESS") or Settings.address
        if not token and token_file is None and not token_of(address):
            token, token_file = variable("TOKEN"), variable("TOKEN_FILE")
        if tls is None:
            wants_tls = variable("TLS")
            ca, cert, key = ca or variable("CA"), cert or variable("CERT"), key or variable("KEY")
    hosts_of(address)
    token_file = None if token else token_file
    if token_file is not None:
        token = read_token(token_file)
    context = tls if tls and not isinstance(tls, int | str) else None
    wants_tls = is_encrypted(address) if wants_tls is None else arguments.switch(wants_tls, "tls")
    if context is None and wants_tls:
        from ringway.network.tls import context as make_context

        context = make_context(ca, cert, key)
    elif context is None and (ca or cert):
        raise InvalidArgument("there are certificates, and no TLS: begin address with ringways://")
    settings = Settings(
        address,
        arguments.secret(token or token_of(address), "token"),
        forever(timeout, "timeout"),
        forever(connect_timeout, "connect_timeout"),
        forever(heartbeat, "heartbeat"),
        forever(idle, "idle"),
        context,
        token_file,
    )
    return Client(settings)


class Client:
    """Any number of callers can share a client. It has one connection to each shard."""

    def __init__(self, settings: Settings) -> None:
        self.carrier = Carrier(settings)
        self.requester = Requester(self.carrier)
        self.bound = Bound(self.carrier)
        self.setups = Setups()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, timeout: Seconds = 10) -> None:
        """Waits up to ``timeout`` seconds for the replies to earlier requests, and disconnects."""
        await self.carrier.close(forever(timeout, "timeout"))

    @property
    def state(self) -> State:
        """The state of the client's connections."""
        return self.carrier.engine.state

    def watch(self, watcher: Callable[[State], None]) -> Callable[[], None]:
        """Calls ``watcher`` with each new state. Returns a function that ends this.

        ``watcher`` runs in the loop of the connections. It must not block, or wait for this client.
        """
        return self.carrier.engine.watch(watcher)

    async def declare(
        self, name: str, *, update: bool = False, **options: Unpack[OptionValues]
    ) -> Queue:
        """Creates a queue, or finds it. A new queue has the server's defaults for the options that
        are not given; see docs/options.md.

        :class:`ringway.Conflict` if the queue has another value for a given option, unless
        ``update`` changes it. The :class:`ringway.Controls` among the arguments are set,
        unless the queue has ``strict_declare``.
        """
        queue = Queue(self, arguments.name(name), True)
        declare = queue.declare_or_update if arguments.switch(update, "update") else queue.declare
        await declare(patch_of(options))
        return queue

    async def open(self, name: str) -> Queue:
        """Finds a queue. :class:`ringway.NoSuchQueue` if there is none."""
        queue = Queue(self, arguments.name(name), False)
        await queue.find()
        return queue

    def flow(self, name: str) -> Flow:
        """A workflow by its name."""
        return Flow(self, name)

    async def queues(self, prefix: str = "") -> list[Listed]:
        """All queues whose names start with ``prefix``."""
        found: dict[int, Listed] = {}
        cursor, is_more = 0, True
        while is_more:
            page = await self.carrier.call(requests.listing(cursor, prefix))
            for part in page.entries:
                # A spread queue has an entry for each part.
                old = found.get(part.id, Listed(part.name, part.id, 0, 0))
                ready, leased = old.ready + part.ready, old.leased + part.leased
                found[part.id] = Listed(part.name, part.id, ready, leased)
            cursor, is_more = page.cursor, page.cursor != 0
        return list(found.values())

    async def bindings(self, *, timeout: Timeout = None) -> list[Binding]:
        """The bindings of all queues."""
        found: list[Binding] = []
        cursor, is_more = 0, True
        while is_more:
            page = await self.carrier.call(requests.bindings(cursor), timeout)
            found += page.entries
            cursor, is_more = page.cursor, page.cursor != 0
        return found

    async def schedules(self) -> list[Schedule]:
        """The schedules of all queues and workflows that the user may see."""
        found: list[Schedule] = []
        place: dict[str, Any] = {"queue": FIRST_PARTITION, "after": None}
        while place:
            request = requests.control(place["queue"], "all_schedules", {"after": place["after"]})
            page = await self.carrier.call(request)
            found += map(read_schedule, page["schedules"])
            place = page.get("next")
        return found

    async def publish(
        self,
        name: str,
        messages: Text | NewMessage | Iterable[Text | NewMessage],
        *,
        timeout: Seconds | None = None,
        allow_partial: bool = False,
        allow_unheard: bool = False,
    ) -> Published:
        """Puts a message, or a batch, to every queue that is bound to this name.

        :class:`ringway.PublishIncomplete` if a queue refuses it, unless ``allow_partial`` is set,
        and if no queue stores it, unless ``allow_unheard`` is set.
        """
        allowed = switch(allow_partial, "allow_partial"), switch(allow_unheard, "allow_unheard")
        with self.carrier.long_put(), Reading(messages):
            records = [message.record() for message in as_messages(messages)]
            if not records:
                raise InvalidArgument("messages is empty: there is nothing to publish")
            deadline = self.carrier.engine.deadline(timeout)
            records = self.carrier.engine.holdings.name_in(records)
            published = await self.bound.publish(requests.publish(name, records), deadline)
        return published.checked(name, *allowed)

    async def stat(self) -> list[dict[str, int]]:
        """The figures of each shard by name; see docs/protocol-reference.md."""
        return await self.carrier.call(requests.stat())

    async def ping(self, timeout: Seconds | None = None) -> float:
        """The round-trip time to the server in seconds."""
        start = time.perf_counter()
        await self.carrier.call(requests.ping(), timeout)
        return time.perf_counter() - start

    async def echo(self, body: bytes, timeout: Seconds | None = None) -> bytes:
        """Sends bytes to the server, which returns them."""
        return await self.carrier.call(requests.echo(body), timeout)

    def producer(self) -> tuple[int, int]:
        """The producer id of this process, and the number of the first message of a batch."""
        return self.carrier.engine.producer()
