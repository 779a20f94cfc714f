"""The rules of a pool: which job begins when, how much credit it has, and how it drains.

It has credit for one job for each place, so it fetches nothing in advance. A job has to wait only
after a lost connection, or just after the credit was lowered.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any, NamedTuple

from ringway.core import requests
from ringway.core.deadline import Deadline
from ringway.core.lease import Lease
from ringway.core.replies import Delivery, Description
from ringway.core.routing import any_part, partition_of_id
from ringway.core.subscription import Subscription
from ringway.core.ticket import Callback, Timer, Waiter
from ringway.core.waits import Future
from ringway.errors import (
    ClientClosed,
    ConnectionLost,
    DeadlineExceeded,
    Fate,
    NoSuchQueue,
    Refused,
    RingwayError,
    TooManyWaits,
    is_outage,
)
from ringway.network.engine import Engine, State
from ringway.pool import settings as limits
from ringway.pool.channel import Channel, wake
from ringway.pool.outcomes import Outcome
from ringway.pool.places import Places
from ringway.pool.runner import Runner, Tell
from ringway.pool.runs import CANCELLED, CUT_SHORT, DRAINED, Claim, Identity, Run, Stage
from ringway.pool.settings import PAUSE_SECONDS, REQUEST_SECONDS, Handler, Settings
from ringway.pool.settler import Settler
from ringway.pool.watchdog import Watchdog
from ringway.pool.watches import Watches
from ringway.worker.answers import result_bytes
from ringway.worker.program import apps_behind, handlers_of


class Target(NamedTuple):
    """The source of a pool's jobs."""

    queue: int
    group: int
    description: Description


class Pool:
    """One call of ``work()``. Its methods are called in the loop of the engine.

    Invariant: ``_active`` has each run that is not over, and ``_runs`` the latest one of each job.
    """

    def __init__(
        self, engine: Engine, tell: Tell, name: str, handle: Handler, settings: Settings
    ) -> None:
        self.channel = Channel(engine, name)
        self.has_subscribed = False
        self.error: Exception | None = None
        """What ``work()`` raises after the end."""
        self._tell, self._settings = tell, settings
        self._runner = Runner(handle, engine.loop, tell, self._returned)
        self._settler = Settler(self.channel, self._forget, self._changed)
        self._watches = Watches(self.channel, self._cancel)
        self._watchdog = Watchdog(self.channel)
        self._places = Places(settings.concurrency)
        self._runs: dict[Identity, Run] = {}
        self._active: set[Run] = set()
        self._arrived: deque[Run] = deque()
        self._overdue: set[Run] = set()
        """Runs that have failed for lack of time, and whose handler still runs."""
        self._detached_keys: dict[bytes, Run] = {}
        """The running jobs of earlier subscriptions, whose keys the server may have freed."""
        self._turns: list[Future[None]] = []
        """The waits of runs for a place or a key."""
        self._feed: _Feed | None = None
        self._generation = 0
        self._announced: set[int] = set()
        """The partitions in which this subscription has begun a job."""
        self._apps = apps_behind(handle, name)
        self._named: dict[int, float] = {}
        """When this subscription has last named the failure handlers in each partition."""
        self._has_one_attempt = False
        self._credit = 0
        self._alive = 0.0
        """When the last request was sent that is known to have reached the server in time."""
        self._credit_bytes = min(settings.concurrency * limits.JOB_BYTES, limits.CREDIT_BYTES_MAX)
        self._progress_bytes = 0
        self._will_flush = self._credit_may_differ = False
        self._is_draining = self._is_quiet = self._is_stopping = False
        """No job begins; no more jobs arrive; the handlers were told to stop."""
        self._last_chance: Timer | None = None
        self._caller: Waiter | None = None
        self._idle_since = monotonic()
        """When a job or a subscription has last begun or ended."""

    def begin(self) -> None:
        """Starts the timers."""
        self.channel.spawn(self._look_regularly())
        self._watchdog.start()
        self._tick_later()

    def wait(self, caller: Waiter) -> None:
        """Answers ``subscribe`` if there is no subscription, or ``ended``. It also answers ``wait``
        each second, since on Windows no signal handler runs while a thread waits for a lock."""
        self._caller = caller
        if self.channel.is_closed:
            self._answer("ended")
        elif self._feed is None and not self._is_draining:
            self._answer("subscribe")

    def subscribe(self, target: Target, deadline: Deadline, opened: Waiter) -> None:
        """Subscribes. The engine does that again on each new connection."""
        if self._is_draining:
            return opened.set_result(None)
        queue, group, description = target
        self._watches.queue, self._watches.group = queue, group
        self._note_description(description)

        def request() -> requests.Request[int]:
            self._credit, self._alive = max(self._wanted_credit(), 1), monotonic()
            lease = limits.POOL_LEASE_SECONDS
            return requests.subscribe(queue, group, self._credit, self._credit_bytes, lease=lease)

        first = request()
        first.renew = lambda _: request().body
        self.channel.engine.at_part(first, queue, any_part() % description.parts)
        self._feed = _Feed(first, opened, self._accept, self._detach, self._lose_feed)
        self._feed.began = self._note_subscribed
        self.channel.engine.subscribe(self._feed, deadline)

    def drain(self, at_once: bool = False) -> None:
        """Begins no more jobs, and ends when the running ones have ended and are settled."""
        if not self._is_draining:
            self._is_draining = True
            if self._settings.drain != inf:
                self.channel.later(self._settings.drain, self._stop_handlers, DRAINED)
            self._pass_turns()
            self._quieten()
        if at_once:
            self._stop_handlers(CUT_SHORT)

    def end(self, error: Exception | None = None) -> None:
        """Ends at once. Unsettled jobs return to the queue."""
        if self.channel.is_closed:
            return
        self.error, self._is_draining = error, True
        self._stop_handlers(CUT_SHORT)
        self.channel.close()
        self._runner.close()
        self._watchdog.stop()
        if feed := self._feed:
            self.channel.engine.unsubscribe(feed.queue, feed)
        self._answer("ended")

    # The subscription and its credit

    def _note_subscribed(self, _: Subscription) -> None:
        self._idle_since = monotonic()
        if not self.has_subscribed:
            self.has_subscribed = True
            self.channel.spawn(self._watches.follow_cancellations())
        self._changed(True)

    def _note_description(self, description: Description) -> None:
        self._has_one_attempt = description.options.deliveries_max == 1

    def _detach(self) -> None:
        """The subscription has ended, and its jobs continue."""
        for run in self._active:
            if self._is_attached(run):
                self.channel.spawn(self._watches.renew(run, run.claim))
                if run.key and run.stage is Stage.RUNNING:
                    self._detached_keys[run.key] = run
        self._generation += 1
        self._idle_since = monotonic()
        self._announced.clear()
        self._named.clear()
        self._changed(True)

    def _lose_feed(self, feed: _Feed, error: Exception) -> None:
        if feed is not self._feed:
            return
        self._feed = None
        if isinstance(error, TooManyWaits):  # other takes and subscriptions share the connection
            self._credit_bytes = max(self._credit_bytes // 4, limits.JOB_BYTES)
        self._detach()
        self._answer("wait")

    def _is_attached(self, run: Run) -> bool:
        return run.claim.generation == self._generation

    def _wanted_credit(self) -> int:
        credit, held, held_bytes = self._settings.concurrency - self._blocked_places(), 0, 0
        for run in self._active:
            if run.stage is Stage.HELD:
                held, held_bytes = held + 1, held_bytes + len(run.outcome.text)
                may_hold = held <= limits.HELD_MAX and held_bytes <= limits.HELD_BYTES_MAX
                credit += may_hold if self._is_attached(run) else may_hold - 1
            elif run.stage is not Stage.SETTLING and not self._is_attached(run):
                credit -= 1
        return 0 if self._is_draining else max(credit, 0)

    def _blocked_places(self) -> int:
        keeping = sum(run.place is not None for run in self._overdue)
        return max(keeping, len(self._overdue) - limits.ABANDONED_MAX)

    def _send_credit(self, then: Callable[[Any], None] | None = None) -> bool:
        """Sends the wanted credit. Returns False if the server has no subscription now."""
        if not (feed := self._feed) or not feed.id:
            return False
        self._credit = self._wanted_credit()
        request = requests.credit(feed.queue, feed.id, self._credit, self._credit_bytes)
        self.channel.send(request, REQUEST_SECONDS, then, then or self._repeat_credit)
        return True

    def _repeat_credit(self, _: Exception) -> None:
        self.channel.later(PAUSE_SECONDS, self._send_credit)

    def _changed(self, credit: bool) -> None:
        """Gathers the changes of one iteration of the loop."""
        self._credit_may_differ |= credit
        if not self._will_flush:
            self._will_flush = True
            self.channel.loop.call_soon(self._flush)

    def _flush(self) -> None:
        """The credit goes first, since an outcome lets the server push the next job."""
        self._will_flush = False
        self._look()
        if self.channel.is_closed:
            return
        for _ in range(min(len(self._arrived), limits.SLICE_JOBS)):
            self._admit(self._arrived.popleft())
        if self._arrived:
            self._changed(False)
        if self._credit_may_differ and self._wanted_credit() != self._credit:
            self._send_credit()
        self._credit_may_differ = False
        self._settler.flush()
        if self._is_quiet:
            self._end_if_drained()

    # The way of a job

    def _accept(self, queue: int, delivery: Delivery) -> None:
        now, continues = monotonic(), delivery.seconds == limits.CONTINUING_LEASE_SECONDS
        for index, delivered in enumerate(delivery.messages):
            claim = Claim(queue, delivery.lease, index, self._generation, now, continues)
            claim.may_be_lost = now - self._alive > limits.FROZEN_SECONDS
            if self.channel.is_closed:
                self.channel.engine.start(claim.give_back(), REQUEST_SECONDS, Callback())
            elif not self._continues(run := Run(claim, delivered)):
                self._runs[run.identity] = run
                self._active.add(run)
                self._arrived.append(run)
        self._changed(False)

    def _continues(self, new: Run) -> bool:
        """Gives a new delivery to the earlier run of its job, unless it is the retry of that."""
        if (run := self._runs.get(new.identity)) is None or run.checksum != new.checksum:
            return False
        self._changed(True)
        if run.stage is Stage.WAITING or not (run.stage is Stage.RUNNING or run.outcome.is_final):
            return False
        run.claim = new.claim
        return True

    def _admit(self, run: Run) -> None:
        if self._runs.get(run.identity) is not run:  # it was delivered again meanwhile
            return self._forget(run)
        if outcome := self._settler.take_kept((run.identity, run.checksum)):
            return self._conclude(run, outcome)
        if self._apps:
            self._name_handlers(run.claim)
        if not run.record.blob:
            run.make_job(self._tell_progress, self._runner.terms_of, self._settings)
            if not self._needs_consent(run) and self._may_begin(run) and self._has_turn(run):
                return self._start(run)
        self.channel.spawn(self._prepare(run))

    def _name_handlers(self, claim: Claim) -> None:
        """Precedes the first ``begin``. During a deploy, an old pool replaces the handlers, so a
        busy pool repeats this."""
        partition, now = partition_of_id(claim.lease), monotonic()
        if now - self._named.get(partition, -inf) >= limits.HANDLERS_SECONDS:
            self._named[partition], tasks = now, handlers_of(self._apps)
            complain = partial(self.channel.complain, "cannot store its failure handlers")
            failed = complain if any(tasks.values()) else None
            self.channel.send(claim.name_handlers(tasks), REQUEST_SECONDS, failed=failed)

    async def _prepare(self, run: Run) -> None:
        """Waits until a job may begin, and otherwise returns it."""
        try:
            if run.record.blob:
                await run.download(self.channel)
                run.make_job(self._tell_progress, self._runner.terms_of, self._settings)
        except RingwayError as error:
            if isinstance(error, Refused) and not is_outage(error):
                text = f"the payload cannot be read: {error}"
                return self._conclude(run, Outcome("failed", text.encode()))
        else:
            is_late = not self._has_turn(run)
            is_ready = not is_late or await self._wait_for_turn(run)
            if is_ready and await self._get_consent(run, is_late) and self._may_begin(run):
                return self._start(run)
        self._vacate(run)
        await self._give_back(run)

    def _may_begin(self, run: Run) -> bool:
        is_cancelled = run.identity in self._watches.cancelling
        return not self._is_draining and not is_cancelled and self._runs.get(run.identity) is run

    def _has_turn(self, run: Run) -> bool:
        return run.key not in self._detached_keys and self._places.occupy(run)

    async def _wait_for_turn(self, run: Run) -> bool:
        end = monotonic() + limits.TURN_SECONDS
        while self._may_begin(run) and monotonic() < end:
            self._turns.append(turn := self.channel.loop.create_future())
            timer = self.channel.later(end - monotonic(), self._pass_turns)
            await turn
            timer.cancel()
            if self._has_turn(run):
                return True
        return False

    def _pass_turns(self) -> None:
        turns, self._turns = self._turns, []
        for turn in turns:
            wake(turn)

    def _needs_consent(self, run: Run) -> bool:
        """The server takes any other job of a lost pool for begun, once it knows the places."""
        is_known = self._is_attached(run) and partition_of_id(run.claim.lease) in self._announced
        may_be_last = run.may_be_last or (self._has_one_attempt and not run.has_own_limit)
        return not is_known or may_be_last or run.claim.may_be_lost

    async def _get_consent(self, run: Run, is_late: bool) -> bool:
        if not self._may_begin(run) or not (is_late or self._needs_consent(run)):
            return self._may_begin(run)
        claim = run.claim
        request = claim.begin(self._settings, run.terms.attempts, late=is_late)
        try:
            claim.is_announced = await self.channel.ask(request, REQUEST_SECONDS) == "noted"
        except RingwayError:
            await self.channel.sleep(PAUSE_SECONDS)  # the job would come back at once
        if claim.is_announced and self._is_attached(run):
            self._announced.add(partition_of_id(claim.lease))
        return claim.is_announced

    async def _give_back(self, run: Run) -> None:
        """Returns a job that has not begun, so that its delivery does not count."""
        request = run.claim.give_back()
        while True:
            try:
                await self.channel.ask(request, REQUEST_SECONDS)
                break
            except RingwayError as error:
                if isinstance(error, NoSuchQueue) or self._is_draining:
                    break  # at the end of the pool, the job returns with the subscription
            await self.channel.sleep(PAUSE_SECONDS)
        self._forget(run)

    def _start(self, run: Run) -> None:
        run.stage, run.began = Stage.RUNNING, monotonic()
        if run.key and not self._is_attached(run):
            self._detached_keys[run.key] = run
        if run.terms.timeout:
            run.timer = self.channel.later(run.terms.timeout, self._time_out, run)
        self._runner.start(run)

    def _tell_progress(self, run: Run, message: bytes | str) -> None:
        """Any thread may call this."""
        self._tell(self._send_progress, run, result_bytes(message))

    def _send_progress(self, run: Run, text: bytes) -> None:
        if run.stage is not Stage.RUNNING:
            return
        if self._progress_bytes > limits.PROGRESS_BYTES_MAX:
            return self.channel.complain("drops progress", "the server does not keep up")
        size, claim = len(text) + 1024, run.claim  # a waiting request needs about so much memory

        def ended(_: object) -> None:
            self._progress_bytes -= size

        self._progress_bytes += size
        request = requests.progress(claim.queue, claim.lease, claim.index, text)
        self.channel.send(request, inf, ended, ended)

    def _cancel(self, identity: Identity) -> None:
        if (run := self._runs.get(identity)) and run.stage is Stage.RUNNING:
            self._runner.stop(run, CANCELLED)

    def _time_out(self, run: Run) -> None:
        text = f"TimeoutError: it took longer than its time limit of {run.terms.timeout:g} s"
        run.job.timed_out = True
        self._abandon(run, text)
        self.channel.later(limits.TIMEOUT_GRACE_SECONDS, self._replace, run)

    def _replace(self, run: Run) -> None:
        if run in self._overdue:
            self.channel.complain("has a handler that ignores its time limit", repr(run.job))
            self._places.vacate(run)
            self._changed(True)

    def _abandon(self, run: Run, text: str) -> None:
        """Fails a job at once. Its handler may continue."""
        run.log_failure(text)
        self._overdue.add(run)
        self._changed(True)
        self._conclude(run, Outcome("failed", text.encode()))
        self._runner.stop(run, text)

    def _returned(self, run: Run, outcome: Outcome) -> None:
        """The handler has returned."""
        if run in self._overdue:
            self._overdue.remove(run)
            self._changed(True)
        else:
            is_ended = run.stop_reason in (DRAINED, CUT_SHORT)
            if is_ended and outcome.kind == "failed" and outcome.delay is None:
                outcome.delay = 0  # the job is not to blame, so another pool continues at once
            self._conclude(run, outcome)
        self._vacate(run)

    def _conclude(self, run: Run, outcome: Outcome) -> None:
        if run.timer:
            run.timer.cancel()
        if run.stage is Stage.RUNNING and run.job.deliveries_max and not run.has_own_limit:
            run.terms = run.terms._replace(attempts=run.job.deliveries_max)
        run.stage, run.outcome = Stage.SETTLING, outcome
        self._places.count(run)
        if run.key and self._detached_keys.get(run.key) is run:
            del self._detached_keys[run.key]
            self._pass_turns()
        self._changed(not self._is_attached(run))
        self._settler.offer(run)

    def _vacate(self, run: Run) -> None:
        self._places.vacate(run)
        run.release()
        if self._turns:
            self._pass_turns()

    def _forget(self, run: Run) -> None:
        self._changed(run.stage is Stage.HELD or not self._is_attached(run))
        run.stage = Stage.OVER
        self._active.discard(run)
        self._idle_since = monotonic()
        if self._runs.get(run.identity) is run:
            del self._runs[run.identity]

    # Timers

    async def _look_regularly(self) -> None:
        try:
            while True:
                self._look()
                await self.channel.sleep(limits.STOP_SECONDS)
        finally:  # asyncio.run() cancels all tasks at its end, also those of the connections
            self.end(ClientClosed("the loop of the client has ended"))

    def _look(self) -> None:
        if self.channel.engine.state in (State.DRAINING, State.CLOSED):
            self.end(ClientClosed("the client was closed"))
        elif (stop := self._settings.stop) is not None and stop.is_set():
            self.drain()
        elif not self._active and not self._is_draining:
            beyond = monotonic() - self._idle_since - self._settings.idle - limits.STOP_SECONDS
            if beyond > 0 and self._feed and self._feed.id:
                self.drain()
            elif beyond > REQUEST_SECONDS:
                self.end(
                    DeadlineExceeded("work() cannot reach its queue: see the log for the cause")
                )

    def _tick_later(self) -> None:
        self.channel.later(limits.REPORT_SECONDS, self._runner.through_loop, self._tick)

    def _tick(self) -> None:
        """Runs each second while the loop of the jobs responds, also during a drain."""
        if self.channel.is_closed:
            return
        self._tick_later()
        self._answer("wait")
        self._settler.trim()
        self._watchdog.feed()
        if len(self._overdue) >= self._settings.concurrency + limits.ABANDONED_MAX:
            cause = "too many handlers continue beyond their time limits; restart the process"
            self.channel.complain("can begin no job", cause)
        if (feed := self._feed) and feed.id:
            self._show_life(feed)
            self._tend_runs()
            send = partial(self.channel.send, timeout=REQUEST_SECONDS)
            send(requests.describe(feed.queue), answered=self._note_description)
            for report in self._places.reports():
                send(requests.report(feed.queue, report))

    def _show_life(self, feed: _Feed) -> None:
        """Without a request on the connection of the subscription, its jobs would return."""
        ping, sent = requests.ping(), monotonic()
        ping.subscription, ping.repeat_for = feed.id, 0

        def answered(_: None) -> None:
            self._alive = max(self._alive, sent)

        self.channel.send(ping, REQUEST_SECONDS, answered)

    def _tend_runs(self) -> None:
        """Announces the jobs that have run for a while, so that their attempts are shown, and count
        also after a restart of the server. Renews the leases of very long ones."""
        now = monotonic()
        for run in self._active:
            claim, is_long = run.claim, now - run.began >= limits.REPORT_SECONDS / 4
            if run.stage is Stage.RUNNING and is_long and not claim.is_announced:
                claim.is_announced = True
                begin = claim.begin(self._settings, run.terms.attempts, running=True)
                self.channel.send(begin, REQUEST_SECONDS)
            if self._is_attached(run) and now - claim.renewed >= limits.POOL_RENEW_SECONDS:
                claim.renewed = now
                extend = requests.extend(claim.queue, claim.lease, limits.POOL_LEASE_SECONDS)
                self.channel.send(extend, REQUEST_SECONDS)

    # The drain

    def _quieten(self) -> None:
        """The server would take a job for begun that it delivers after the pool's last look."""

        def confirmed(_: object) -> None:
            self._is_quiet = True
            self._changed(False)

        if not self._send_credit(confirmed):
            confirmed(None)

    def _stop_handlers(self, reason: str) -> None:
        self._is_stopping = True
        running = [run for run in self._active if run.stage is Stage.RUNNING]
        for run in running:
            self._runner.stop(run, reason)
        if running:
            cause = f"{len(running)} still run; plain functions only see job.cancelled"
            self.channel.complain("has cancelled its jobs, and waits for them", cause)
            self.channel.later(limits.CANCEL_GRACE_SECONDS, self._abandon_running, reason)
        self._changed(False)

    def _abandon_running(self, reason: str) -> None:
        for run in [run for run in self._active if run.stage is Stage.RUNNING]:
            self._abandon(run, reason)

    def _end_if_drained(self) -> None:
        if not self._active and (self._is_stopping or not self._overdue):
            self.end()
        elif self._is_stopping and all(run.stage is not Stage.RUNNING for run in self._active):
            give_up = self._last_chance or self.channel.later(REQUEST_SECONDS, self._give_up)
            self._last_chance = give_up

    def _give_up(self) -> None:
        count = sum(run.stage is not Stage.WAITING for run in self._active)
        text = f"the outcomes of {count} jobs were not stored, so these jobs may run again"
        self.end(ConnectionLost(text, Fate.UNKNOWN) if count else None)

    def _answer(self, word: str) -> None:
        caller, self._caller = self._caller, None
        if caller and not caller.done():
            caller.set_result(word)


class _Feed(Subscription):
    """A subscription that passes each delivery on when it arrives."""

    def __init__(
        self,
        request: requests.Request[int],
        opened: Waiter,
        accept: Callable[[int, Delivery], None],
        detach: Callable[[], None],
        lose: Callable[[_Feed, Exception], None],
    ) -> None:
        super().__init__(request, opened, lambda _, delivery: Lease(self.queue, delivery))
        self._accept, self._detach, self._lose = accept, detach, lose

    def deliver(self, delivery: Delivery) -> None:
        self._accept(self.queue, delivery)

    def interrupted(self) -> None:
        super().interrupted()
        self._detach()

    def set_exception(self, exception: Any, /) -> None:
        self.closed = True
        self._lose(self, exception)
        super().set_exception(exception)
