"""Files and iterators that a put reads. A second attempt must not store only their rest."""

from __future__ import annotations

import weakref
from collections import OrderedDict
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Any

from ringway.errors import InvalidArgument

SPENT_MAX = 256
"""Most built-in iterators allow no weak reference, so only the latest sources are remembered."""
_spent: OrderedDict[int, tuple[Callable[[], Any], int | None]] = OrderedDict()
"""By id: each source that a failed put has read and not rewound, and its position if it has one."""


class Reading:
    """Surrounds a put. If that fails, this rewinds its source, or else refuses it next time."""

    __slots__ = ("_end", "_source", "_start")

    def __init__(self, source: Any) -> None:
        is_used_up = hasattr(source, "read") or isinstance(source, Iterator | AsyncIterator)
        self._source: Any = source if is_used_up else None
        self._start: int | None = None
        self._end: int | None = None

    def __enter__(self) -> Reading:
        if self._source is not None:
            self._start = self._position()
            spent = _spent.get(id(self._source))
            if spent and spent[0]() is self._source and spent[1] == self._start:
                raise InvalidArgument(
                    "a put that failed has already read from this iterator or file, so only its "
                    "rest would be stored: create it again or rewind it, or pass bytes or a list"
                )
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._source is None:
            return
        self._end = self._position()
        if kind is None:
            return
        if self._start is not None:
            with suppress(AttributeError, OSError, ValueError):
                self._source.seek(self._start)
                return
        self.note_failure()

    def note_failure(self) -> None:
        """Notes a failure without rewinding. After the put, the program may be using the file."""
        source = self._source
        if source is None or (self._start is not None and self._start == self._end):
            return
        try:
            _spent[id(source)] = weakref.ref(source), self._end
        except TypeError:
            _spent[id(source)] = (lambda: source), self._end
        with suppress(KeyError):  # other threads do this, too
            _spent.move_to_end(id(source))
            while len(_spent) > SPENT_MAX:
                _spent.popitem(last=False)

    def _position(self) -> int | None:
        """None for an iterator, a pipe, a closed file, or one whose ``tell`` is a coroutine."""
        if not isinstance(self._source, AsyncIterable):
            with suppress(AttributeError, OSError, ValueError):
                return int(self._source.tell())
        return None
