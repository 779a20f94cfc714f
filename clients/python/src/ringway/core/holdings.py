"""Names the :mod:`held <ringway.core.held>` messages in the records that may repeat them."""

from __future__ import annotations

from typing import Protocol
from weakref import WeakValueDictionary, ref

from ringway.core import held
from ringway.core.records import ids_of, with_header

_HOLDS = "ringway-holds"


class Delivered(Protocol):
    """A message that a client has handed out."""

    def held(self) -> str | None:
        """Its :func:`~ringway.core.held.value`, if the program may still settle it."""


class Namesakes(list[ref[Delivered]]):
    """The messages with one id, from whichever queues. Each of them keeps this list alive."""


class Holdings:
    """The delivered messages of a client that have ids. Any thread may use this."""

    def __init__(self) -> None:
        self._by_id: WeakValueDictionary[bytes, Namesakes] = WeakValueDictionary()

    def add(self, message: Delivered, id: bytes) -> Namesakes:
        """Notes a message, which must keep the result."""
        namesakes = self._by_id.setdefault(id, Namesakes())
        namesakes.append(ref(message, namesakes.remove))
        return namesakes

    def name_in(self, records: list[bytes]) -> list[bytes]:
        """The records with these headers."""
        own = held.by_caller()
        if not own and not self._by_id:
            return records
        return [self._named(record, own) for record in records]

    def _named(self, record: bytes, own: list[str]) -> bytes:
        if not (ids := ids_of(record)):
            return record
        messages = (it() for id in ids for it in tuple(self._by_id.get(id, ())))
        for value in filter(None, {*own, *(it.held() for it in messages if it)}):
            record = with_header(record, _HOLDS, value.encode())
        return record
