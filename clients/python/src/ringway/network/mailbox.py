"""The reply queue of a client, and the calls that wait for an answer in it.

It belongs to the loop of the connections. Calls outlive connections and servers: while one waits,
its put is repeated under one deduplication id, and the reply queue is declared again.

In a split cluster, that name can belong to a Raft group without a majority. Later calls then get a
new mailbox, and the old one waits for the answers of its own calls.
"""

from __future__ import annotations

import secrets
from functools import partial
from math import inf
from typing import TYPE_CHECKING
from weakref import WeakSet

from ringway.core import requests
from ringway.core.answers import CORRELATION, Answers, Order
from ringway.core.deadline import ANSWER_SECONDS, Deadline
from ringway.core.options import Options
from ringway.core.parts import PART
from ringway.core.question import Question
from ringway.core.replies import Delivered, Delivery, Placed
from ringway.core.ticket import Callback, Ticket, Waiter
from ringway.core.waits import Loop
from ringway.errors import (
    ClientClosed,
    ConnectionLost,
    DeadlineExceeded,
    Draining,
    Fate,
    JobCancelled,
    NoSuchQueue,
    RingwayError,
    is_outage,
)

if TYPE_CHECKING:
    from ringway.network.engine import Engine

IDLE_SECONDS = 300
"""Seconds without use after which the server deletes the reply queue of a client."""
LEASE_SECONDS = 5
"""Seconds after which answers come again that were pushed to a broken connection."""
RETRY_SECONDS = 0.1
"""The pause before a request is repeated that the server could not carry out."""


class Mailbox:
    """Assigns each answer to the call with its key, and drops late answers."""

    def __init__(self, engine: Engine, loop: Loop) -> None:
        self.name = f"ringway-replies/{secrets.token_hex(16)}"
        self._engine = engine
        self._loop = loop
        self._queue = 0
        self._answers: Answers | None = None
        self._order = Order()
        self._questions: dict[bytes, Question] = {}
        self._openers: list[Ticket] = []
        self._is_declaring = False
        self._is_looking = False
        self._is_closed = False
        self._earlier: WeakSet[Mailbox] = WeakSet()

    @property
    def is_open(self) -> bool:
        """Whether the server pushes answers to the current connection."""
        answers = self._answers
        return answers is not None and answers.id != 0

    def open(self, deadline: Deadline, waiter: Waiter) -> None:
        """Answers ``waiter`` when the reply queue has its subscription, or has been replaced."""
        if self.is_open:
            waiter.set_result(None)
            return
        ticket = Ticket(requests.ping(), waiter)
        if (seconds := deadline.left()) != inf:
            late = DeadlineExceeded("the reply queue could not be declared within the deadline")
            ticket.timer = self._loop.call_later(seconds, ticket.fail, late)
        self._openers = [*(one for one in self._openers if not one.waiter.done()), ticket]
        self._declare(deadline)

    def ask(self, question: Question) -> None:
        """Puts the job of a call. Its answer or error goes to the call's parts."""
        self._questions[question.key] = question
        self._watch(question)
        self._declare()
        self._put(question)

    def end(self, question: Question, error: Exception) -> None:
        """Ends a call with an error, unless it has ended. Its job does not begin any more."""
        is_refused = question.placed is None and not question.may_be_stored and _is_refusal(error)
        # The time to live of a put does not count the time for which it was held.
        has_expired = question.deadline.left() == 0 and not question.may_be_held
        if question.done():
            return
        question.parts.fail(error)
        self._forget_if_done(question)
        if not is_refused and not has_expired:
            self._withdraw(question)

    def leave(self, question: Question) -> None:
        """Notes that the caller has stopped waiting. A job that has begun can still answer."""
        if question.may_be_held and question.placed is None:
            self.end(question, JobCancelled("its caller had stopped waiting"))
        elif not question.done():
            self._withdraw(question)

    def close(self) -> None:
        """Ends all calls, because the client is being closed."""
        for mailbox in [self, *self._earlier]:
            mailbox._is_closed = True
            mailbox._fail_all(ClientClosed("the client was closed"))

    def _put(self, question: Question) -> None:
        def stored(placed: Placed) -> None:
            question.placed = placed

        if question.done():
            return
        if not question.begin_attempt():
            sentence = "the job may have been stored, and its queue would not know a repeat now"
            return self.end(question, ConnectionLost(sentence))
        waiter = Callback(stored, partial(self._not_put, question), question.done)
        start = self._engine.start_apart if question.may_be_held else self._engine.start
        start(question.put, question.deadline, waiter)

    def _withdraw(self, question: Question) -> None:
        if not question.is_withdrawn:
            question.is_withdrawn = True
            timeout = ANSWER_SECONDS if self._is_closed else None
            self._engine.start(question.withdrawal(), timeout, Callback())
        if question.may_be_held and question.placed is None:
            self._engine.withdraw(question.put)

    def _not_put(self, question: Question, error: Exception) -> None:
        is_unknown = isinstance(error, RingwayError) and error.fate is Fate.UNKNOWN
        question.may_be_stored |= is_unknown
        if isinstance(error, Draining):
            self._loop.call_later(RETRY_SECONDS, self._put, question)
        elif isinstance(error, NoSuchQueue) and question.may_be_stored:
            self._check_job(question, error)
        elif not question.may_be_stored or isinstance(error, ClientClosed | ConnectionLost):
            self.end(question, error)
        # Otherwise an earlier attempt may have stored the job, whose answer can still come.

    def _watch(self, question: Question) -> None:
        """Ends a call at its deadline, which progress may have moved."""
        if (seconds := question.deadline.left()) == 0 and question.timer:
            self._expire(question)
        elif seconds != inf:
            question.timer = self._loop.call_later(seconds, self._watch, question)

    def _expire(self, question: Question) -> None:
        self.end(question, DeadlineExceeded("no answer within the deadline", Fate.UNKNOWN))

    def _forget_if_done(self, question: Question) -> None:
        if question.done():
            self._questions.pop(question.key, None)
            if question.timer:
                question.timer.cancel()

    def _declare(self, deadline: Deadline | None = None) -> None:
        """Declares the reply queue and subscribes, if that is needed and has not begun."""
        is_wanted = self._questions or any(not one.waiter.done() for one in self._openers)
        if is_wanted and self._answers is None and not self._is_declaring:
            self._is_declaring = True
            options = Options(idle=IDLE_SECONDS, deliveries_max=0)
            request = requests.declare(self.name, options, self._engine.partition_of(self.name))
            self._engine.start(request, deadline, Callback(self._declared, self._ended))

    def _declared(self, queue: int) -> None:
        if queue != self._queue:
            self._queue, self._order = queue, Order()
            for question in list(self._questions.values()):
                question.parts.interrupt()
                self._forget_if_done(question)
                check = Callback(None, partial(self._check_job, question), question.done)
                self._engine.start(requests.describe(question.queue), question.deadline, check)
        request = requests.subscribe(queue, messages=1000, lease=LEASE_SECONDS)
        self._is_declaring = False
        self._answers = answers = Answers(request, self._arrived, self._ended)
        answers.began = self._began
        self._engine.subscribe(answers, self._engine.deadline(inf))

    def _check_job(self, question: Question, error: Exception) -> None:
        """Ends a call whose job was lost with its queue, since no answer can come."""
        if isinstance(error, NoSuchQueue):
            sentence = "the queue of the job is gone: was the server restarted with --in-memory?"
            self.end(question, ConnectionLost(sentence))

    def _began(self, _: object) -> None:
        openers, self._openers = self._openers, []
        for ticket in openers:
            if not ticket.waiter.done():
                ticket.answer(None)

    def _ended(self, error: Exception) -> None:
        """Handles the end of the subscription, or a failure to begin it."""
        self._answers, self._is_declaring = None, False
        if isinstance(error, NoSuchQueue):
            self._declare()
        elif isinstance(error, Draining):
            self._loop.call_later(RETRY_SECONDS, self._give_way)
        elif is_outage(error):
            self._loop.call_later(RETRY_SECONDS, self._declare)
        else:
            self._fail_all(error)

    def _give_way(self) -> None:
        if self._engine.mailbox is self and not (self._is_closed or self.is_open):
            self._engine.mailbox = Mailbox(self._engine, self._loop)
            self._engine.mailbox._earlier = WeakSet([self, *self._earlier])
        self._began(None)
        self._declare()

    def _fail_all(self, error: Exception) -> None:
        openers, self._openers = self._openers, []
        for ticket in openers:
            ticket.fail(error)
        for question in list(self._questions.values()):
            self.end(question, _unknown(error))

    def _arrived(self, delivery: Delivery) -> None:
        # If this request fails, the answers come again, and are dropped.
        ack = requests.ack(self._queue, delivery.lease, range(len(delivery.messages)))
        self._engine.start(ack, None, Callback())
        for message in delivery.messages:
            self._assign(self._order.add(message))
        if self._order.early and not self._is_looking:
            self._is_looking = True
            self._look()

    def _assign(self, messages: list[Delivered]) -> None:
        for message in messages:
            headers = dict(message.record.headers)
            question = self._questions.get(headers.get(CORRELATION, b""))
            if question is None:
                continue
            if headers.get(PART) == b"failed" and question.deadline.left() == 0:
                self._expire(question)  # the server reports that the job has expired
            if question.parts.has_progress and question.deadline.is_default:
                question.deadline = self._engine.deadline(None)
            question.parts.add(message, headers)
            self._forget_if_done(question)

    def _look(self) -> None:
        """Asks whether missing answers can still come. They may have expired."""
        waiter = Callback(partial(self._looked, self._order), self._look_again)
        self._engine.start(requests.stat(self._queue), None, waiter)

    def _looked(self, order: Order, figures: list[dict[str, int]]) -> None:
        if order is self._order and figures[0]["ready"] + figures[0]["leased"] == 0:
            while order.early:
                for question in list(self._questions.values()):
                    question.parts.interrupt()
                    self._forget_if_done(question)
                self._assign(order.skip())
        self._look_again()

    def _look_again(self, _: object = None) -> None:
        self._is_looking = bool(self._order.early and self._questions)
        if self._is_looking:
            self._loop.call_later(RETRY_SECONDS, self._look)


def _unknown(error: Exception) -> Exception:
    """The error for a call whose job may be running."""
    return type(error)(str(error), Fate.UNKNOWN) if isinstance(error, RingwayError) else error


def _is_refusal(error: Exception) -> bool:
    """Whether this is the error of a put that has stored nothing."""
    is_known = isinstance(error, RingwayError) and error.fate is not Fate.UNKNOWN
    return is_known and not isinstance(error, JobCancelled)
