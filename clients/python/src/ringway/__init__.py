"""Ringway for Python: work queues with leases, blocking here and asyncio in :mod:`ringway.aio`.

import ringway

with ringway.connect("127.0.0.1:7311") as client:
    orders = client.declare("orders", lease=30)
    orders.put(b"one")
    for message in orders.consume(idle=1):
        with message:
            print(message.payload)
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ringway import aio, testing
    from ringway.blocking import (
        Call,
        Client,
        Consumer,
        Flow,
        Group,
        JobHandle,
        Message,
        Pushed,
        Queue,
        Run,
        connect,
    )
    from ringway.core.control import Controls, Failure, JobDetails, JobState, Schedule
    from ringway.core.failures import FailedJob
    from ringway.core.flows import RunState, StepState
    from ringway.core.job import Cancelled, CannotRun, Job, Postpone, Reject, Retry
    from ringway.core.options import Options
    from ringway.core.parts import Part
    from ringway.core.records import NewMessage
    from ringway.core.replies import (
        Binding,
        Browsed,
        Description,
        GroupFigures,
        Listed,
        Moved,
        Placed,
        Published,
        Removed,
        Settled,
        Transferred,
    )
    from ringway.errors import (
        ClientClosed,
        Conflict,
        ConnectFailed,
        ConnectionLost,
        DeadlineExceeded,
        Draining,
        Fate,
        Forbidden,
        InvalidArgument,
        InvalidName,
        InvalidOption,
        JobCancelled,
        JobFailed,
        LeaseLost,
        MoveIncomplete,
        NoSuchBlob,
        NoSuchGroup,
        NoSuchHost,
        NoSuchInstance,
        NoSuchJob,
        NoSuchLease,
        NoSuchQueue,
        NoSuchSchedule,
        NotRingway,
        OtherShard,
        OutOfWindow,
        Overloaded,
        Paused,
        ProtocolBroken,
        PublishIncomplete,
        QueueFull,
        QuotaExceeded,
        Refused,
        ResourceExhausted,
        RingwayError,
        Stale,
        TooLarge,
        TooManyWaits,
        TurnedAway,
        Unauthorized,
        Unreachable,
        Unsettled,
        Unsupported,
        UnsupportedVersion,
    )
    from ringway.network.engine import State
    from ringway.network.settings import Settings
    from ringway.tasks.app import Task, Tasks, current_job

_HOMES = {
    "ringway.blocking": "Call Client Consumer Flow Group JobHandle Message Pushed Queue Run "
    "connect",
    "ringway.core.control": "Controls Failure JobDetails JobState Schedule",
    "ringway.core.failures": "FailedJob",
    "ringway.core.flows": "RunState StepState",
    "ringway.core.job": "Cancelled CannotRun Job Postpone Reject Retry",
    "ringway.core.options": "Options",
    "ringway.core.parts": "Part",
    "ringway.core.records": "NewMessage",
    "ringway.core.replies": "Binding Browsed Description GroupFigures Listed Moved Placed "
    "Published Removed Settled Transferred",
    "ringway.network.engine": "State",
    "ringway.network.settings": "Settings",
    "ringway.tasks.app": "Task Tasks current_job",
}
"""Which module has which names; the others are errors. They are imported when they are used: a
worker process needs neither asyncio nor the client."""


def __getattr__(name: str) -> Any:
    if name in ("aio", "testing"):
        return import_module(f"ringway.{name}")
    if name == "__version__":
        return import_module("ringway.version").VERSION
    if name not in __all__:
        raise AttributeError(f"module 'ringway' has no attribute {name!r}")
    homes = (module for module, names in _HOMES.items() if name in names.split())
    value = getattr(import_module(next(homes, "ringway.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return __all__


__all__ = [
    "aio",
    "testing",
    "connect",
    "Client",
    "Queue",
    "Flow",
    "Run",
    "RunState",
    "StepState",
    "Group",
    "Message",
    "Consumer",
    "Pushed",
    "Call",
    "Part",
    "Job",
    "Reject",
    "Retry",
    "Postpone",
    "Cancelled",
    "CannotRun",
    "Tasks",
    "Task",
    "current_job",
    "FailedJob",
    "JobHandle",
    "JobDetails",
    "JobState",
    "Failure",
    "Controls",
    "Schedule",
    "Options",
    "NewMessage",
    "Settings",
    "State",
    "Binding",
    "Browsed",
    "Description",
    "GroupFigures",
    "Listed",
    "Moved",
    "Placed",
    "PublishIncomplete",
    "Published",
    "Removed",
    "Settled",
    "Transferred",
    "ClientClosed",
    "Conflict",
    "ConnectFailed",
    "ConnectionLost",
    "DeadlineExceeded",
    "Draining",
    "Fate",
    "Forbidden",
    "InvalidArgument",
    "InvalidName",
    "InvalidOption",
    "JobCancelled",
    "JobFailed",
    "LeaseLost",
    "MoveIncomplete",
    "NoSuchBlob",
    "NoSuchGroup",
    "NoSuchHost",
    "NoSuchInstance",
    "NoSuchJob",
    "NoSuchLease",
    "NoSuchQueue",
    "NoSuchSchedule",
    "NotRingway",
    "OtherShard",
    "OutOfWindow",
    "Overloaded",
    "Paused",
    "ProtocolBroken",
    "QueueFull",
    "QuotaExceeded",
    "Refused",
    "ResourceExhausted",
    "RingwayError",
    "Stale",
    "TooLarge",
    "TooManyWaits",
    "TurnedAway",
    "Unauthorized",
    "Unreachable",
    "Unsettled",
    "Unsupported",
    "UnsupportedVersion",
]
