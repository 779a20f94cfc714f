"""The client for asyncio, with the methods of :mod:`ringway` as coroutines."""

from ringway.aio.calling import Call
from ringway.aio.client import Client, connect
from ringway.aio.consumer import Consumer
from ringway.aio.flow import Flow, Run
from ringway.aio.group import Group
from ringway.aio.handle import JobHandle
from ringway.aio.message import Message
from ringway.aio.pushed import Pushed
from ringway.aio.queue import Queue

__all__ = [
    "connect",
    "Client",
    "Queue",
    "Flow",
    "Run",
    "Group",
    "Message",
    "Consumer",
    "Pushed",
    "Call",
    "JobHandle",
]
