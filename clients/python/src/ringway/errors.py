"""The errors of this package. ``fate`` says whether the request may have been carried out.

RingwayError
├── ConnectFailed      nothing was sent: NoSuchHost, Unreachable, NotRingway, Unauthorized,
│                      UnsupportedVersion, TurnedAway
├── ConnectionLost     the connection broke before the reply arrived
├── DeadlineExceeded   the timeout of the call has passed (also a TimeoutError)
├── ClientClosed       the client was closed
├── JobFailed          a job has failed too often, or was cancelled: JobCancelled
├── LeaseLost          a message was settled after its lease had ended
├── Unsettled          a loop of consume() went on without settling its message
├── MoveIncomplete     a move or a redrive has left messages behind
├── PublishIncomplete  a publish has not reached all bound queues, or there is none
└── Refused            the server refused the request: NoSuchQueue, QueueFull, Conflict, ...
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING

from ringway.core.codes import RETRY_AFTER, Code

if TYPE_CHECKING:
    from ringway.core.replies import Moved, Published, Settled

_CONTROLS = "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]"


class Fate(enum.Enum):
    """Whether a failed request may have been carried out."""

    NOT_SENT = "not sent"
    """The request was not sent, and had no effect."""
    REFUSED = "refused"
    """The server refused the request, which had no effect."""
    UNKNOWN = "unknown"
    """The request may have been carried out."""


class RingwayError(Exception):
    """The base class of all errors of this package."""

    fate = Fate.NOT_SENT
    job_id: str | None = None
    """After the put of a task: the id of its job, which may exist if ``fate`` is unknown."""
    unstored: Mapping[str, RingwayError] = MappingProxyType({})
    """After a commit or a ``put_many`` of tasks: the error of each failed put, by its job's id."""

    def __init__(self, sentence: str, fate: Fate | None = None) -> None:
        super().__init__(sentence)
        if fate is not None:
            self.fate = fate

    def __str__(self) -> str:
        """The text with control characters escaped, since it may come from another client."""
        text = super().__str__() + (f" (job {self.job_id})" if self.job_id else "")
        if others := [id for id in self.unstored if id != self.job_id]:
            more = f" and {len(others) - 10} more" if len(others) > 10 else ""
            text += f"; the puts of these jobs failed too: {', '.join(others[:10])}{more}"
        return re.sub(_CONTROLS, lambda found: ascii(found[0])[1:-1], text)


class ConnectFailed(RingwayError, ConnectionError):
    """No connection could be made, so nothing was sent."""


class NoSuchHost(ConnectFailed):
    """The name of the host has no address."""


class Unreachable(ConnectFailed):
    """No server listens on that port or behind that proxy, or the host does not answer."""


class NotRingway(ConnectFailed):
    """Another service listens there."""


class Unauthorized(ConnectFailed):
    """The token is wrong."""


class UnsupportedVersion(ConnectFailed):
    """The server does not support this client's version of the protocol."""


class TurnedAway(ConnectFailed):
    """The server accepts no connections now: it is draining, has too many, or no memory."""


class ConnectionLost(RingwayError, ConnectionError):
    """The connection broke before the reply arrived, and repeating the request may not be safe."""

    fate = Fate.UNKNOWN


class DeadlineExceeded(RingwayError, TimeoutError):
    """The timeout of the call has passed. ``fate`` says whether the request had been sent."""


class ClientClosed(RingwayError):
    """The client was closed, or is being closed."""


class JobFailed(RingwayError):
    """A job has failed so often that it became a dead letter. The text is its last error."""

    fate = Fate.UNKNOWN


class JobCancelled(JobFailed):
    """A job was cancelled, so it has no result."""


class LeaseLost(RingwayError):
    """The lease of a message had ended, so the message is delivered again.

    If ``fate`` is unknown, an earlier attempt whose reply was lost may have settled it.
    """

    fate = Fate.REFUSED
    settled: Settled | None = None
    """After a batch: its counts. The messages that were not late are settled."""


class Unsettled(RingwayError):
    """A loop of ``consume()`` has asked for the next message before the last one was settled."""


class MoveIncomplete(RingwayError):
    """Some messages of a move or a redrive have stayed where they were. ``moved`` has the counts.

    If ``fate`` is unknown, other messages have moved.
    """

    moved: Moved


class PublishIncomplete(RingwayError):
    """No queue has stored a publish, or some have refused it. ``published`` has the counts.

    If ``fate`` is unknown, some queues have the messages, and would store a repeat again.
    """

    published: Published


class ProtocolBroken(RingwayError):
    """The server sent bytes that this client does not understand."""

    fate = Fate.UNKNOWN


class Refused(RingwayError):
    """The server refused the request. ``code`` is the number that docs/protocol.md explains."""

    code: int = 0
    fate = Fate.REFUSED

    @property
    def retry_after(self) -> float | None:
        """Seconds after which a repeat may succeed; None if the refusal is permanent."""
        return RETRY_AFTER.get(self.code)


class NoSuchQueue(Refused):
    """No queue has that name or id."""

    code = Code.NO_SUCH_QUEUE


class NoSuchGroup(Refused):
    """The queue has no such consumer group."""

    code = Code.NO_SUCH_GROUP


class NoSuchLease(Refused):
    """The lease has ended or does not exist, or there is no such subscription."""

    code = Code.NO_SUCH_LEASE


class NoSuchBlob(Refused):
    """The payload of a large message does not exist any more."""

    code = Code.NO_SUCH_BLOB


class QueueGone(LeaseLost, NoSuchQueue):
    """The lease has ended with its queue, which was deleted, or lost in a restart."""


class LeaseGone(LeaseLost, NoSuchLease):
    """The lease has ended before it could be extended."""


class Conflict(Refused):
    """A queue or group exists with other options, or an id is in use. Nothing was changed."""

    code = Code.CONFLICT


class InvalidName(Refused):
    """The name is invalid: 1 to 255 letters, digits, '.', '_', '-' or '/' are allowed."""

    code = Code.INVALID_NAME


class InvalidOption(Refused):
    """A value is out of its range."""

    code = Code.INVALID_OPTION


class InvalidArgument(InvalidOption, ValueError, TypeError):
    """An argument has the wrong type or unit, or is out of its range. Nothing was sent."""

    fate = Fate.NOT_SENT


class QueueFull(Refused):
    """The queue has no room: take messages, raise its limits, or put again later."""

    code = Code.QUEUE_FULL


class TooLarge(Refused):
    """A message or a batch is larger than allowed."""

    code = Code.TOO_LARGE


class Unsupported(Refused):
    """This server cannot do that yet."""

    code = Code.UNSUPPORTED


class Draining(Refused):
    """The server is draining and accepts no more messages."""

    code = Code.DRAINING


class TooManyWaits(Refused):
    """Too many takes of one connection are waiting."""

    code = Code.TOO_MANY_WAITS


class ResourceExhausted(Refused):
    """The server has reached one of its limits."""

    code = Code.RESOURCE_EXHAUSTED


class Stale(Refused):
    """The lease ended before the transfer, which therefore put nothing."""

    code = Code.STALE


class ResultLate(LeaseLost, Stale):
    """The lease had ended, or the message was settled, before its result arrived."""


class OtherShard(Refused):
    """The name, or the blob, belongs to another shard."""

    code = Code.OTHER_SHARD


class Paused(Refused):
    """Puts to this queue are paused."""

    code = Code.PAUSED


class QuotaExceeded(Refused):
    """A quota, or the rate limit of a connection, is exceeded."""

    code = Code.QUOTA_EXCEEDED


class Overloaded(Refused):
    """The server is short of memory and only serves takes and acknowledgements."""

    code = Code.OVERLOADED


class Forbidden(Refused):
    """The user lacks a permission, which the text names."""

    code = Code.FORBIDDEN


class NoSuchInstance(Refused):
    """The workflow has no run with this id."""

    code = Code.NO_SUCH_INSTANCE


class NoSuchJob(Refused):
    """The queue has no job with this id, or has forgotten it."""

    code = Code.NO_SUCH_JOB


class NoSuchSchedule(Refused):
    """The queue has no schedule with this name."""

    code = Code.NO_SUCH_SCHEDULE


class OutOfWindow(Refused):
    """A put was repeated after the deduplication window, so it may have been stored before."""

    code = Code.OUT_OF_WINDOW
    fate = Fate.UNKNOWN


_BY_CODE = {kind.code: kind for kind in Refused.__subclasses__()}
_BY_CODE[Code.UNKNOWN_KIND] = Unsupported


def unpicklable() -> TypeError:
    """The error for pickling or deep-copying an object that has connections."""
    return TypeError(
        "a Ringway client has connections, so it cannot be pickled, and neither can its queues,"
        " messages or Tasks: pass the address and the queue's name, and call ringway.connect() in"
        " the other process, or import the module of the Tasks there"
    )


def is_outage(error: Exception) -> bool:
    """Whether the error can be caused by a restart or a failover, and end with it."""
    if isinstance(error, Unauthorized | UnsupportedVersion):
        return False
    return isinstance(
        error, ConnectFailed | ConnectionLost | DeadlineExceeded | Draining | Overloaded
    )


def refusal(code: int, sentence: str) -> Refused:
    """The error for a refusal's code; a code that is not known is a plain :class:`Refused`."""
    error = _BY_CODE.get(code, Refused)(sentence)
    error.code = code
    return error
