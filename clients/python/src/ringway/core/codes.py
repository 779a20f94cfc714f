"""Numbers of the protocol: kinds of frames and codes of refusals (docs/protocol.md)."""

from __future__ import annotations

import enum


class Kind(enum.IntEnum):
    """The kind of a request. A reply has its request's kind with :data:`REPLY` added."""

    GREET = 1
    DECLARE = 2
    OPEN = 3
    PUT = 4
    TAKE = 5
    ACK = 6
    NACK = 7
    STAT = 8
    LIST = 9
    PURGE = 10
    DELETE = 11
    PING = 12
    ECHO = 13
    GOODBYE = 14
    CREDIT = 15
    ALTER = 16
    EXTEND = 17
    SUBSCRIBE = 18
    UNSUBSCRIBE = 19
    GROUP = 20
    GROUPS = 21
    BROWSE = 22
    REMOVE = 23
    MOVE = 24
    TRANSFER = 26
    BIND = 27
    UNBIND = 28
    BINDINGS = 29
    PUBLISH = 30
    RENAME = 31
    PAUSE = 32
    DESCRIBE = 33
    UPLOAD = 34
    DOWNLOAD = 35
    WORKFLOW = 36
    FINISH = 37
    REPORT = 38
    CONTROL = 39


REPLY = 0x80
GOODBYE = Kind.GOODBYE | REPLY


class Code(enum.IntEnum):
    """The reason of a refusal. Codes below 16 end the connection."""

    OK = 0
    MALFORMED = 1
    FRAME_TOO_LARGE = 2
    UNSUPPORTED_VERSION = 3
    NOT_GREETED = 4
    UNAUTHORIZED = 5
    UNKNOWN_KIND = 6
    TOO_SLOW = 7
    TOO_MANY_CONNECTIONS = 8
    NO_SUCH_QUEUE = 16
    CONFLICT = 17
    INVALID_NAME = 18
    INVALID_OPTION = 19
    QUEUE_FULL = 20
    TOO_LARGE = 21
    UNSUPPORTED = 22
    DRAINING = 23
    TOO_MANY_WAITS = 24
    RESOURCE_EXHAUSTED = 25
    NO_SUCH_GROUP = 26
    NO_SUCH_LEASE = 27
    STALE = 28
    OTHER_SHARD = 29
    PAUSED = 30
    QUOTA_EXCEEDED = 31
    OUT_OF_WINDOW = 32
    NO_SUCH_BLOB = 33
    OVERLOADED = 34
    FORBIDDEN = 35
    NO_SUCH_INSTANCE = 36
    NO_SUCH_JOB = 37
    NO_SUCH_SCHEDULE = 38


RETRY_AFTER: dict[int, float] = {
    Code.QUEUE_FULL: 0.1,
    Code.QUOTA_EXCEEDED: 0.1,
    Code.TOO_MANY_CONNECTIONS: 1.0,
    Code.DRAINING: 1.0,
    Code.RESOURCE_EXHAUSTED: 1.0,
    Code.PAUSED: 1.0,
    Code.OVERLOADED: 1.0,
}
"""Seconds after which a refused request may succeed."""
