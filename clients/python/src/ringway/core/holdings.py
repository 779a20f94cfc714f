"""Names the :mod:`held <ringway.core.held>` messages in the records that may repeat them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol
from weakref import WeakValueDictionary

from ringway.core import held
from ringway.core.held import Held
from ringway.core.records import ids_of, with_header

_HOLDS = "ringway-holds"


class Delivered(Protocol):
    """A message that a client has handed out."""

    ids: list[bytes]

    def held(self) -> Held | None:
        """Its place, if the program may still settle it."""


class Holdings:
    """The delivered messages of a client that have ids. Any thread may use this."""

    def __init__(self) -> None:
        self._messages: WeakValueDictionary[tuple[str, bytes], Delivered] = WeakValueDictionary()

    def add(self, queue: str, message: Delivered) -> None:
        """Notes a message until the program drops it."""
        for id in message.ids:
            self._messages[queue, id] = message

    def name_in(self, records: list[bytes], queue: str | None) -> list[bytes]:
        """The records for a queue with these headers. A publish has ``None`` as its queue."""
        own = [it for it in held.by_caller() if queue in (None, it.queue)]
        if not own and not self._messages:
            return records
        ids = [ids_of(record) for record in records]
        found = self._find({id for some in ids for id in some}, queue)
        named = []
        for record, its_ids in zip(records, ids, strict=True):
            places = {it for id in its_ids for it in (*own, *found.get(id, ()))}
            for name, sequence in places:
                record = with_header(record, _HOLDS, f"{sequence} {name}".encode())
            named.append(record)
        return named

    def _find(self, ids: set[bytes], queue: str | None) -> dict[bytes, list[Held]]:
        messages: Iterable[Delivered | None]
        if queue is None:
            messages = (ref() for ref in self._messages.valuerefs()) if ids else ()
        else:
            messages = (self._messages.get((queue, id)) for id in ids)
        found: dict[bytes, list[Held]] = {}
        for message in filter(None, messages):
            if not ids.isdisjoint(message.ids) and (place := message.held()):
                for id in message.ids:
                    found.setdefault(id, []).append(place)
        return found
