"""A job of a worker pool, as the pool's function gets it."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from datetime import timedelta

SESSION = "ringway-session"
ID = "ringway-id"
TENANT = "ringway-tenant"
TASK = "ringway-task"
ATTEMPTS = "ringway-attempts"
TIMEOUT = "ringway-timeout"
ON_FAILURE = "ringway-on-failure"
REPLY_TO = "ringway-reply-to"
PROGRESS_BYTES_MAX = 65_536


class Terms(NamedTuple):
    """How ``work()`` runs the jobs of a task. A limit of 0 leaves that of the pool."""

    is_async: bool = False
    attempts: int = 0
    timeout: float = 0


class Reject(Exception):
    """Raised by a pool's function: the job has failed, and another attempt would not help.

    The job becomes a dead letter at once, and its caller gets the error.
    """


class CannotRun(Reject):
    """Raised by a pool's function: this pool cannot run the job, for example as it lacks the task.

    The job goes to another pool, and has used no attempt. If all pools refuse it, it fails with
    this error, and unlike after a plain :class:`Reject` its retries apply.
    """


class Retry(Exception):
    """Raised by a pool's function: the job has failed, and is tried again in ``delay`` seconds.

    The delay may also be a ``timedelta`` or a text such as ``"5s"``. Without one, the queue's
    back-off applies. The attempt counts as a delivery.
    """

    def __init__(self, reason: object = "", delay: float | timedelta | str | None = None) -> None:
        from ringway.core.arguments import seconds  # workers start faster without it

        super().__init__(reason)
        self.delay = None if delay is None else float(seconds(delay, "delay"))


class Postpone(Exception):
    """Raised by a pool's function: the job runs again in ``delay`` seconds, and uses no attempt.

    The delay may also be a ``timedelta`` or a text such as ``"5s"``.
    """

    def __init__(self, delay: float | timedelta | str) -> None:
        from ringway.core.arguments import seconds  # workers start faster without it

        super().__init__(delay)
        self.delay = float(seconds(delay, "delay"))


class Cancelled(BaseException):
    """Raised within a pool's function when its job is cancelled, as KeyboardInterrupt is.

    An async function gets ``asyncio.CancelledError`` instead.
    """


class Job:
    """A message that ``ringway work`` or :meth:`Queue.work` passes to a function."""

    __slots__ = (
        "_fields",
        "_is_cancelled",
        "_tell",
        "deliveries_max",
        "error_text",
        "payload",
        "retry_delay",
        "timed_out",
    )

    def __init__(
        self,
        fields: dict[str, Any],
        tell: Callable[[int, bytes | str], None],
        is_cancelled: Callable[[int], bool] | None = None,
    ) -> None:
        self._fields = fields
        self._tell = tell
        self._is_cancelled = is_cancelled
        self.deliveries_max = 0
        """If the function sets this, an exception from that delivery on makes a dead letter."""
        self.error_text = ""
        """If the function sets this, it is the job's error in place of its exception's text."""
        self.retry_delay: float | None = None
        """If the function sets this, the job runs again so many seconds after its exception."""
        self.timed_out = False
        """Whether :meth:`Queue.work` has failed it at its time limit, and ignores its result."""
        text = fields.get("payload")
        self.payload: bytes = b64decode(fields["payload_base64"]) if text is None else text.encode()

    def __repr__(self) -> str:
        return f"<Job {self.sequence}, delivery {self.deliveries}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return Job, (self._fields, _tell_from_copy), (None, {"payload": self.payload})

    def __copy__(self) -> Job:
        copy = Job(self._fields, self._tell, self._is_cancelled)
        copy.payload = self.payload
        return copy

    @property
    def key(self) -> bytes | None:
        """The key of the message."""
        if "key_base64" in self._fields:
            return b64decode(self._fields["key_base64"])
        key = self._fields.get("key")
        return None if key is None else key.encode()

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers of the message."""
        headers = {name: text.encode() for name, text in self._fields.get("headers", {}).items()}
        for name, text in self._fields.get("headers_base64", {}).items():
            headers[name] = b64decode(text)
        return headers

    @property
    def deliveries(self) -> int:
        """How often the message has been delivered, this time included."""
        deliveries: int = self._fields["deliveries"]
        return deliveries

    @property
    def sequence(self) -> int:
        """The sequence of the message in its queue."""
        return int(self._fields["sequence"])

    @property
    def session(self) -> str | None:
        """The session to which the job belongs."""
        return text_of(self.headers.get(SESSION))

    @property
    def continues_session(self) -> bool:
        """Whether this process has done the previous job of the session. Only then is the state
        current that it has kept of the session."""
        return "continues_session" in self._fields

    @property
    def id(self) -> str | None:
        """The id that its producer or a queue that tracks jobs has given it."""
        return text_of(self.headers.get(ID))

    @property
    def tenant(self) -> str | None:
        """The tenant to which the job belongs."""
        return text_of(self.headers.get(TENANT))

    @property
    def has_own_limit(self) -> bool:
        """Whether the message has a limit of attempts, which replaces those of task and pool."""
        return self.has_header(ATTEMPTS)

    @property
    def has_caller(self) -> bool:
        """Whether its result goes to a call or a workflow, which may be of any language."""
        return self.has_header(REPLY_TO)

    @property
    def cancelled(self) -> bool:
        """Whether the function should stop: after a cancellation, its time limit or a drain.

        Threads need this: they get no :class:`Cancelled`.
        """
        return self._is_cancelled is not None and self._is_cancelled(self._fields["job"])

    def progress(self, message: bytes | str) -> None:
        """Sends a message to the caller of the job, before the result. Any thread may call it."""
        if not isinstance(message, bytes | str | bytearray | memoryview):
            raise TypeError(f"the progress is a {type(message).__name__}: give bytes or a text")
        if not isinstance(message, str):
            message = bytes(message)
        elif len(message) > PROGRESS_BYTES_MAX // 4:
            message = message.encode(errors="surrogateescape")
        if len(message) > PROGRESS_BYTES_MAX:
            raise Reject(f"the progress has {len(message):,} bytes: send it in parts of 64 KiB")
        self._tell(self._fields["job"], message)

    def has_header(self, name: str) -> bool:
        """Whether the message has this header, without decoding any."""
        return any(name in self._fields.get(it, ()) for it in ("headers", "headers_base64"))


def text_of(header: bytes | None) -> str | None:
    """The value of a header as a text."""
    return None if header is None else header.decode(errors="surrogateescape")


def _tell_from_copy(number: int, message: bytes | str) -> None:
    raise RuntimeError("a pickled job cannot send progress: send it from the worker's process")
