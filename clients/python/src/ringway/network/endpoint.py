"""The connection to one address: the socket and timers of a link, and the task that connects
again."""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any

from ringway.core.clusters import OtherCluster, certain, undisputed
from ringway.core.codes import REPLY, Kind
from ringway.core.frames import HEADER
from ringway.core.link import Abilities, Link
from ringway.core.replies import Cluster, Greeting, Identity
from ringway.core.ticket import Ticket
from ringway.core.waits import Future, Late, Loop, first_of, notice, sleep, within
from ringway.errors import (
    ConnectFailed,
    ConnectionLost,
    NoSuchHost,
    RingwayError,
    TurnedAway,
    Unauthorized,
    Unreachable,
    UnsupportedVersion,
)
from ringway.network.connection import Connection, Rival
from ringway.network.dial import Target, discard, first_rival, reach, resolve
from ringway.network.loan import LOAN_SECONDS, LONE_PUTS, Loan
from ringway.network.settings import Settings, host_and_port, hosts_of, missing_token

GREETING_SECONDS = 2
"""How long one address of a name may take to greet if there are further addresses."""
CLUSTER_HEARTBEAT_SECONDS = 2
"""The usual heartbeat with several hosts: waiting long for a silent one is useless then."""
CONTRADICTION_SECONDS = 2
"""How long a host that has greeted waits for silent ones to contradict it: more than an
election."""
QUIET_SECONDS = 0.5
"""The silence after which a connection to a cluster is tested with a ping."""
LATE_SECONDS = 0.25
"""How long a ping or a greeting may take before the other hosts of a cluster are asked."""
GRACE_SECONDS = 0.5
"""How long the own host has to greet, if another one does so for the same leader."""
OTHERS_SECONDS = 0.5
"""How long other hosts may take after the own addresses have failed. They may be out of reach."""
HOSTS_ENOUGH = 3
"""A client that knows fewer hosts of its cluster asks for them again."""
LEARN_SECONDS, LEARN_SECONDS_MAX = 0.25, 60
"""The first pause before that, and the limit of its doubling."""
OWN_GREETINGS_FIRST, OWN_GREETINGS_MAX = 2, 8
"""How often the own address is greeted at once and at most, to find a silent host. It may stand for
all hosts."""
GOODBYE_SECONDS = 2
"""How long the last replies may take; the server allows itself one second."""
TIMERS_SECONDS = 0.25
"""The interval at which unanswered requests get their timers. Most requests never need one."""
RESUME_SECONDS = 0.25
"""The pause after the program has cancelled the task of an endpoint. Most such programs end sooner,
and asyncio would complain of a new task."""
IDLE = ConnectionLost("it was idle")
"""The reason for the end of an unused connection. It is never raised."""
_HANGS_UP = "it closes connections instead of greeting, like a proxy whose server is away"


class Endpoint:
    """Drives a :class:`Link`. ``changed`` is called when it connects, when the connection ends,
    and when replies arrive while a partition is paused."""

    def __init__(
        self,
        settings: Settings,
        loop: Loop,
        addresses: list[str],
        changed: Callable[[], None],
        abilities: Abilities,
    ) -> None:
        self.link = Link(settings.current_token, abilities)
        self.addresses = addresses
        self.is_connecting = False
        self.peer = ""
        """The address of the latest connection."""
        self.deserted: Identity | None = None
        """The hosts of that connection, if it was left because their cluster has continued."""
        self._settings = settings
        self._hosts = hosts_of(settings.address)
        self._abilities = abilities
        self._changed = changed
        self._loop = loop
        self._progress: Future[None] | None = None
        self._connection: Connection | None = None
        self._task: Future[None] | None = None
        self._is_aborted = False
        self._is_flushing = False
        self._will_set_timers = False
        self._will_withdraw = False
        self._loan: Loan | None = None
        self._lone_puts = 0
        self._has_rivals = len(self._hosts) == 1
        """Whether an address that does not greet is tried again meanwhile."""
        self._address = ""
        """The address of the latest attempt."""

    def submit(self, ticket: Ticket) -> None:
        """Sends a request together with others of this iteration of the loop. Connects if
        necessary."""
        self._lone_puts = 0
        if ticket.end - monotonic() < 2 * TIMERS_SECONDS:
            self._set_timer(ticket)
        elif not self._will_set_timers:
            self._will_set_timers = True
            self._loop.call_later(TIMERS_SECONDS, self._set_timers)
        self.link.submit(ticket, self._loop.time())
        self.wake()

    def take_over(self, ticket: Ticket) -> None:
        """Submits a request that another endpoint has had, with the timer of its deadline."""
        if ticket.timer and ticket.end != inf:
            ticket.timer.cancel()
            ticket.timer = None
        if not ticket.waiter.done():
            self.submit(ticket)

    def resume(self, partition: int) -> None:
        """Sends the requests of a paused partition."""
        if partition in self.link.paused:
            del self.link.paused[partition]
            self.wake()

    def lend_or_submit(self, ticket: Ticket) -> Loan | None:
        """Lends the connection if it only carries a loop of puts. Otherwise submits this put."""
        if ticket.request.partition in self.link.paused:
            self.submit(ticket)
            return None
        if self._loan and self._loan.is_free():
            return self._loan
        is_lone = self.link.is_idle() and self._loop.time() - self.link.used < LOAN_SECONDS
        lone_puts = self._lone_puts + 1 if is_lone and not self._loan else 0
        if lone_puts >= LONE_PUTS and self._connection and not self._settings.tls:
            self._loan = self._connection.lend(self.link.next_number(), self._settings.timeout)
            if self._loan:
                self._loop.call_later(LOAN_SECONDS, self._recall_if_unused, self._loan)
                return self._loan
        self.submit(ticket)
        self._lone_puts = lone_puts
        return None

    def recall(self) -> None:
        """Ends the loan of the connection, if there is one, and continues its put."""
        loan, self._loan = self._loan, None
        if loan is None:
            return
        assert self._connection and self._connection.transport, "a loan ends before its connection"
        transport = self._connection.transport
        exchange = loan.end()
        self._lone_puts = 0
        to_loop_time = self._loop.time() - monotonic()
        self.link.note_use(loan.used + to_loop_time)
        transport.resume_reading()
        if exchange is None:
            # No reply is due, so this is a goodbye or the end. New requests must not be sent there.
            if self._connection.is_readable():
                self._end(ConnectionLost("the connection ended"))
            return
        ticket = exchange.ticket(self._settings.timeout)
        self._set_timer(ticket)
        data = self.link.send(ticket, exchange.began + to_loop_time)
        if exchange.is_in_doubt:
            self._end(ConnectionLost("a thread was suspended while it used the connection"))
            return
        transport.write(data[exchange.sent_bytes() :])
        if received := exchange.received():
            self.received(received)

    def is_in_use(self) -> bool:
        """Whether it has a connection, or is making one."""
        return self._task is not None

    def wake(self) -> None:
        """Checks for requests to send."""
        if self._loan:
            self.recall()
        if self._task is None and not self._is_aborted:
            self._connect_if_wanted()
        if self.link.waiting and not self._is_flushing:
            self._is_flushing = True
            self._loop.call_soon(self._flush)

    def received(self, data: bytes) -> None:
        """Handles received data."""
        was_ready = self.link.greeting is not None
        try:
            self.link.received(data, self._loop.time())
        except RingwayError as error:
            self._end(error)
        if self.link.paused:
            self._loop.call_soon(self._changed)
        if not was_ready and self.link.greeting:
            self.peer, self.deserted = self._address, None
            self._changed()
            # An error in the same data, or a timeout, may have ended the wait.
            if self._connection and not self._connection.greeted.done():
                self._connection.greeted.set_result(None)
        self.note_progress()
        self.wake()

    def note_departure(self) -> None:
        """Notes that a caller has left. Its request may still wait in the server."""
        if self.link.flight and not self._will_withdraw:
            self._will_withdraw = True
            self._loop.call_soon(self._withdraw)

    def note_progress(self) -> None:
        """Lets :meth:`stop` check whether a caller still waits."""
        if self._progress and not self._progress.done():
            self._progress.set_result(None)

    async def stop(self) -> None:
        """Waits for the last replies and ends the connection."""
        while self._task and not self._is_aborted:
            if self._task.cancelled():
                self._start()
            while self.link.is_busy():
                self._progress = self._loop.create_future()
                await self._progress
            if self._connection:
                # Late replies may need a further request, for example to return messages. This
                # opens another connection, and the loop repeats.
                await self._connection.finish(GOODBYE_SECONDS if self.link.greeting else 0)
            await sleep(self._loop, 0)

    def reconnect(self) -> None:
        """Ends the connection after the replies that are due. Other requests get a new one."""
        if self._connection:
            self._connection.stop_sending()
            self._loop.call_later(GOODBYE_SECONDS, self._connection.close)

    def leave_host(self, silent: Identity) -> None:
        """Ends a quiet connection to hosts that another endpoint has found to be gone."""
        self.recall()
        greeting, silence = self.link.greeting, self.link.silence(self._loop.time())
        if greeting and greeting.identity == silent and silence >= QUIET_SECONDS:
            self._give_up()

    def abort(self) -> None:
        """Ends the connection at once."""
        self._is_aborted = True
        if self._task:
            self._task.cancel()
        if self._connection:
            self._connection.close()

    def forsake(self) -> None:
        """Ends the connection after the event loop was closed."""
        if self._connection and self._connection.socket:
            self._connection.socket.close()

    def _set_timers(self) -> None:
        self._will_set_timers = False
        for ticket in (*self.link.flight.values(), *self.link.waiting):
            if ticket.timer is None and not ticket.waiter.done():
                self._set_timer(ticket)

    def _set_timer(self, ticket: Ticket) -> None:
        if ticket.end != inf:
            ticket.timer = self._loop.call_later(ticket.end - monotonic(), self._expire, ticket)

    def _expire(self, ticket: Ticket) -> None:
        self.link.expire(ticket)
        self.note_departure()

    def _withdraw(self) -> None:
        self._will_withdraw = False
        self.link.withdraw_abandoned()
        if self.link.waiting:
            self.wake()

    def _recall_if_unused(self, loan: Loan) -> None:
        """The engine does not see the end of a lent connection, so it soon takes it back."""
        if loan is not self._loan:
            return
        if monotonic() - loan.used < LOAN_SECONDS:
            self._loop.call_later(LOAN_SECONDS, self._recall_if_unused, loan)
        else:
            self.recall()

    def _flush(self) -> None:
        self._is_flushing = False
        connection = self._connection
        if connection and connection.transport and connection.can_write:
            data = self.link.outgoing(self._loop.time())
            if data:
                connection.transport.write(data)
                self.wake()

    def _connect_if_wanted(self) -> None:
        if self.link.is_wanted():
            self._start()

    def _start(self) -> None:
        self._task = self._loop.create_task(self._serve())
        self._task.add_done_callback(self._note_end_of_task)

    def _note_end_of_task(self, task: Future[None]) -> None:
        """A program may cancel all tasks of its loop, and still use or close the client."""
        if task.cancelled():
            self._loop.call_later(RESUME_SECONDS, self._resume, task)

    def _resume(self, cancelled: Future[None]) -> None:
        if self._task is cancelled and not self._is_aborted:
            if not self.link.is_wanted():
                self._end(IDLE)
            self._start()

    def _adopt_connection(self) -> bool:
        """Whether a cancelled task has left a connection that has greeted. Ends any other one."""
        if not self.link.greeting:
            self._hang_up()
        return self._connection is not None

    async def _serve(self) -> None:
        """Keeps a connection while there are requests, with a pause between attempts."""
        while (is_adopted := self._adopt_connection()) or self.link.is_wanted():
            error = None
            if not is_adopted:
                self.is_connecting = True
                self._changed()
                error = await self._connect()
            self.is_connecting = False
            if error is None and self._connection:
                error = await self._until_it_ends(self._connection)
            self._connection = None
            self.link.lost(error or IDLE, self._loop.time())
            self._changed()
            self.note_progress()
            if self.link.is_wanted():
                await sleep(self._loop, self.link.pause())
        self._task, self.is_connecting = None, False

    async def _connect(self) -> RingwayError | None:
        """Connects to the own addresses, or to another host of the cluster if that greets first."""
        if not (others := self._others(self.addresses[0])):
            return await self._try(list(self.addresses))
        own = self._loop.create_task(self._try(list(self.addresses)))
        other = self._loop.create_task(self._first_to_greet(others, own))
        try:
            await first_of(self._loop, [own, other])
            if own.done() and not isinstance(own.result(), Unauthorized | None):
                await first_of(self._loop, [other], OTHERS_SECONDS)
            if self.link.greeting or not (other.done() and (found := other.result())):
                other.cancel()
                return await own
            own.cancel()
            await first_of(self._loop, [own])
        finally:
            own.cancel()
            other.cancel()
        if self.link.greeting:
            return None
        self._hang_up()
        return await self._try([found])

    def _others(self, own: str) -> list[str]:
        """The further hosts of the cluster: those that the program gave, and that it has named."""
        hosts = dict.fromkeys((*self._hosts, *self._abilities.hosts))
        return [host for host in hosts if self._is_of_cluster() and host != own]

    def _is_of_cluster(self) -> bool:
        """One named host is enough: a new cluster names the others only later."""
        return len(self._hosts) > 1 or bool(self._abilities.hosts)

    async def _first_to_greet(
        self, hosts: list[str], after: Future[RingwayError | None]
    ) -> str | None:
        """Greets hosts of the known cluster, as soon as the attempt ``after`` has failed or is
        late."""
        await first_of(self._loop, [after], LATE_SECONDS)
        if self.link.greeting:
            return None
        asked = {self._loop.create_task(self._greeting_of(host)): host for host in hosts}
        try:
            while asked:
                await first_of(self._loop, asked)
                for task in [one for one in asked if one.done()]:
                    host, greeting = asked.pop(task), task.result()
                    known = self._abilities.cluster
                    if isinstance(greeting, Greeting) and known in (None, greeting.cluster):
                        return host
            return None
        finally:
            for task in asked:
                task.cancel()

    async def _is_replaced(self, silent: Greeting) -> bool:
        """Whether the cluster continues without the host that has sent this greeting."""
        loop = self._loop
        asked = {loop.create_task(self._greeting_of(it)): it for it in self._others(self.peer)}
        own_left, own_due = OWN_GREETINGS_MAX, 0.0
        grace_end, has_others = loop.time() + GRACE_SECONDS, False
        burst = OWN_GREETINGS_FIRST if silent.hosts.count(self.peer) != 1 else 1
        try:
            while not (has_others and loop.time() >= grace_end):
                if own_left and loop.time() >= own_due:
                    for _ in range(count := min(burst, own_left)):
                        asked[loop.create_task(self._greeting_of(self.peer))] = self.peer
                    own_left, own_due, burst = own_left - count, loop.time() + LATE_SECONDS, 1
                until = min(own_due if own_left else inf, grace_end if has_others else inf)
                if not asked and until == inf:
                    return False
                await first_of(loop, asked, None if until == inf else until - loop.time())
                replies = [(asked.pop(it), it.result()) for it in list(asked) if it.done()]
                if any(
                    isinstance(it, Greeting) and it.identity == silent.identity for _, it in replies
                ):
                    return False
                for host, reply in replies:
                    if isinstance(reply, Greeting) and reply.cluster == silent.cluster:
                        if reply.layout != silent.layout:
                            return True
                        has_others, own_due = True, 0 if host == self.peer else own_due
            return True
        finally:
            for task in asked:
                task.cancel()

    async def _try(self, addresses: list[str], may_choose: bool = True) -> RingwayError | None:
        """Tries addresses in turn. Returns the reason of a server, or else the last error."""
        error: RingwayError | None = None
        reason: RingwayError | None = None
        for address in addresses:
            limit = self._settings.connect_timeout / len(addresses)
            self.link.adopts = self._hosts == [address]
            try:
                await within(self._loop, self._reach(address), limit)
            except Late:
                error = self.link.why_not()
            except OtherCluster as other:
                error = reason = ConnectFailed(f"{address}: {other}")
                if may_choose:
                    self._hang_up()
                    failure = await self._choose_cluster()
                    return failure or await self._try(list(self.addresses), may_choose=False)
            except RingwayError as refused:
                has_none = isinstance(refused, Unauthorized) and not self._settings.token
                error = type(refused)(f"{address}: {refused}{missing_token() if has_none else ''}")
            except Exception as refused:  # also an unexpected one has to reach the callers
                error = _why(address, refused)
            else:
                # The next attempt starts with the address that has worked.
                self.addresses.sort(key=lambda other: other != address)
                return None
            if isinstance(error, Unauthorized | TurnedAway):
                reason = error
            self._hang_up()
        return reason or error

    async def _choose_cluster(self) -> RingwayError | None:
        """Asks all hosts for their cluster, and notes the one to use. Returns why there is none."""
        known, hosts = self._abilities.cluster, self._hosts
        answers: dict[str, Cluster] = {}
        asked = {self._loop.create_task(self._ask_for_cluster(host, answers)) for host in hosts}
        until = self._loop.time() + self._settings.connect_timeout
        try:
            while asked and not certain(answers, known, len(hosts)) and self._loop.time() < until:
                await first_of(self._loop, asked, until - self._loop.time())
                asked = {task for task in asked if not task.done()}
                if answers:
                    until = min(until, self._loop.time() + CONTRADICTION_SECONDS)
        finally:
            for task in asked:
                task.cancel()
        if not answers:
            return TurnedAway("no host says to which cluster it belongs")
        try:
            host = certain(answers, known, len(hosts)) or undisputed(answers, known)
        except ConnectFailed as error:
            return error
        self._abilities.cluster = answers[host] or known
        # The address of a shard stays first. Hosts that are silent or wrong come last.
        self.addresses.sort(key=lambda other: other in hosts and other != host)
        return None

    async def _ask_for_cluster(self, host: str, answers: dict[str, Cluster]) -> None:
        if isinstance(greeting := await self._greeting_of(host), Greeting):
            answers[host] = greeting.cluster

    async def _greeting_of(self, host: str) -> Greeting | Exception | None:
        """Greets a host on a connection of its own."""
        probe = Endpoint(self._settings, self._loop, [host], lambda: None, Abilities())
        probe._has_rivals = False
        try:
            await within(self._loop, probe._reach(host), self._settings.connect_timeout)
        except Exception as error:
            return error
        finally:
            probe._hang_up()
        return probe.link.greeting

    async def _reach(self, address: str) -> None:
        """Connects to a host. If that takes long, further connections compete with the first."""
        host, port = host_and_port(address)
        self._address = address
        self.link.unresolved = host
        targets = await resolve(self._loop, host, port)
        self.link.unresolved = None
        if not self._has_rivals:
            return await self._reach_any(targets)
        loop = self._loop
        rival = loop.create_task(first_rival(loop, partial(self._rival, list(targets))))
        own = loop.create_task(self._reach_any(targets))
        own.add_done_callback(notice)
        try:
            await first_of(loop, [own, rival])
            if own.done() or self.link.greeting:
                return await own
            own.cancel()
            await first_of(loop, [own])
            if self.link.greeting:
                return None
            self._hang_up()
            self._connection = winner = rival.result()
        finally:
            own.cancel()
            if not isinstance(self._connection, Rival):
                discard(rival)
        self.link.opened(loop.time())
        winner.pass_to(self.received)
        return await self._await_greeting(winner)

    async def _rival(self, targets: list[Target]) -> Rival:
        """A further connection on which a server has begun to greet."""
        rival = Rival(self._loop, self.wake)
        try:
            rival.socket = await reach(self._loop, random.sample(targets, len(targets)))
            await self._open(rival, self.link.greet)
            await first_of(self._loop, [rival.heard, rival.ended])
            _, kind, _, code, _, _ = HEADER.unpack_from(rival.early.ljust(HEADER.size))
            if rival.ended.done() or (kind, code) != (Kind.GREET | REPLY, 0):
                raise TurnedAway("the first connection reports the reason")
        except BaseException:
            rival.close()
            raise
        return rival

    async def _reach_any(self, targets: list[Target]) -> None:
        """Connects to the first address of a name at which a Ringway server answers."""
        refusal: TurnedAway | None = None
        while True:
            try:
                connected = await reach(self._loop, targets)
            except OSError as error:
                raise refusal or error from None
            connection = Connection(self._loop, self.received, self.wake)
            connection.socket = connected
            self._connection = connection
            if self._is_aborted:  # The cancellation has not reached this task yet.
                connection.close()
            try:
                # One address of a name may lead to another service, or to a host that hangs or is
                # no member of its cluster, so the next one is tried.
                limit = GREETING_SECONDS if targets else None
                await within(self._loop, self._greet(connection), limit)
                return
            except (RingwayError, OSError, Late) as error:
                if isinstance(error, Unauthorized | UnsupportedVersion | OtherCluster):
                    raise
                refusal = error if isinstance(error, TurnedAway) else refusal
                if not targets:
                    raise refusal or error from None
            self._hang_up()

    def _hang_up(self) -> None:
        connection, self._connection = self._connection, None
        if connection:
            connection.close()

    async def _greet(self, connection: Connection) -> None:
        await self._open(connection, lambda: self.link.opened(self._loop.time()))
        await self._await_greeting(connection)

    async def _open(self, connection: Connection, greeting: Callable[[], bytes]) -> None:
        tls = self._settings.tls
        if tls:
            from ringway.network.tls import current

            tls = current(tls)
        # The certificates of all shards must have the name of the host that the program gave.
        name = host_and_port(self._hosts[0])[0] if tls else None
        await connection.open(tls, name)
        if connection.is_to_itself():
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        if connection.transport:
            connection.transport.write(greeting())

    async def _await_greeting(self, connection: Connection) -> None:
        tls = self._settings.tls
        error = await connection.greeted
        if error:
            # Under TLS 1.3, a server refuses the client's certificate after the handshake.
            if connection.cause and type(connection.cause).__module__ == "ssl":
                raise connection.cause
            if isinstance(error, ConnectionLost):
                hint = "; with --client-ca it needs a valid client certificate" if tls else ""
                error = Unreachable(_HANGS_UP + hint)
            raise error

    async def _until_it_ends(self, connection: Connection) -> RingwayError:
        """Checks a connection regularly: whether the peer answers, and whether it is still
        needed."""
        greeting = self.link.greeting
        assert greeting, "the connection has greeted"
        usual = greeting.heartbeat
        if len(self._hosts) > 1:
            usual = min(usual, CLUSTER_HEARTBEAT_SECONDS)
        heartbeat = self._settings.heartbeat or usual
        beat = min(heartbeat / 2, self._settings.idle / 2)
        learning = self._loop.create_task(self._learn_hosts())
        inquiry: Future[bool] | None = None
        try:
            while True:
                is_cluster = self._is_of_cluster()
                ends: list[Future[Any]] = [connection.ended]
                ends += [it for it in (inquiry, learning) if it and not it.done()]
                pause = min(beat, LATE_SECONDS) if is_cluster else beat
                await first_of(self._loop, ends, pause)
                self.recall()
                now = self._loop.time()
                if connection.ended.done():
                    return connection.ended.result()
                if not self.link.is_wanted() and now - self.link.used >= self._settings.idle:
                    connection.close()
                    return IDLE
                if not is_cluster or self.link.silence(now) < QUIET_SECONDS:
                    _cancel(inquiry)
                    inquiry = None
                elif self.link.is_wanted() and not self.link.ping() and not inquiry:
                    inquiry = self._loop.create_task(self._is_replaced(greeting))
                if inquiry and inquiry.done() and inquiry.result():
                    self.deserted = greeting.identity
                    return self._give_up()
                if not self.link.is_alive(now, heartbeat):
                    return self._give_up()
                self.wake()
        finally:
            _cancel(inquiry)
            learning.cancel()

    async def _learn_hosts(self) -> None:
        """Greets a cluster again while it names few hosts. The other ones may have yet to join or
        start, and the client cannot ask for them any more when its own host has failed."""
        known, pause = self._abilities, LEARN_SECONDS
        while 0 < len(known.hosts) < HOSTS_ENOUGH and self.peer in self._hosts:
            await sleep(self._loop, pause)
            pause = min(2 * pause, LEARN_SECONDS_MAX)
            found = await self._greeting_of(self.peer)
            if isinstance(found, Greeting) and found.cluster == known.cluster:
                known.hosts = found.hosts

    def _give_up(self) -> RingwayError:
        """Ends a silent connection. The next attempt begins with another address."""
        self._end(error := ConnectionLost("the server does not answer"))
        self.addresses.append(self.addresses.pop(0))
        return error

    def _end(self, error: RingwayError) -> None:
        if self._connection:
            self._connection.end(error)


def _cancel(task: Future[bool] | None) -> None:
    if task:
        task.cancel()


def _why(address: str, refused: Exception) -> RingwayError:
    """The error of an address that could not be reached."""
    if not isinstance(refused, OSError | ValueError):
        return ConnectFailed(f"{address}: the client could not connect: {refused!r}")
    if type(refused).__module__ == "ssl":
        from ringway.network.tls import failure

        return failure(address, refused)
    if isinstance(refused, socket.gaierror | ValueError):
        return NoSuchHost(f"the host of {address} has no address: is its name right? ({refused})")
    if isinstance(refused, ConnectionResetError | BrokenPipeError):  # in the handshake of TLS
        return Unreachable(f"{address}: {_HANGS_UP}")
    return Unreachable(f"no server listens on {address}: {refused.strerror or refused}")
