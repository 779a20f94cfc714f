"""Files and iterators that a put reads. A second attempt must not store only their rest."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterator
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

from ringway.errors import InvalidArgument

_spent: WeakValueDictionary[int, Any] = WeakValueDictionary()
"""Sources that a failed put has read, and that could not be rewound, by their ids."""


class Reading:
    """Surrounds a put. If that fails, this rewinds its source, or else refuses it next time."""

    __slots__ = ("_position", "_source")

    def __init__(self, source: Any) -> None:
        is_used_up = hasattr(source, "read") or isinstance(source, Iterator | AsyncIterator)
        self._source = source if is_used_up else None
        self._position: int | None = None

    def __enter__(self) -> None:
        if (source := self._source) is None:
            return
        if id(source) in _spent:
            raise InvalidArgument(
                "a put that failed has already read from this iterator or stream, so only its "
                "rest would be stored: create it again, or pass bytes, a list or a file"
            )
        if not isinstance(source, AsyncIterable):  # its tell() is a coroutine
            with suppress(AttributeError, OSError, ValueError):  # an iterator, a pipe, or closed
                self._position = source.tell()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None or self._source is None:
            return
        if self._position is not None:
            with suppress(AttributeError, OSError, ValueError):
                self._source.seek(self._position)
                return
        with suppress(TypeError):  # it allows no weak reference
            _spent[id(self._source)] = self._source
