"""The wait of a consumer for a queue whose Raft group has no majority."""

from __future__ import annotations

import logging
from time import monotonic

from ringway.aio.carrier import Carrier
from ringway.errors import Draining

log = logging.getLogger("ringway")
PAUSE_SECONDS = 0.5


class Absence:
    """Paces the attempts of one wait, and logs its cause once."""

    def __init__(self, carrier: Carrier) -> None:
        self._carrier = carrier
        self._is_logged = False

    async def pause(self, error: Draining, end: float) -> None:
        """Returns when the next attempt is due. From the time ``end`` on, it raises the error."""
        left = end - monotonic()
        if left <= 0:
            raise error
        if not self._is_logged:
            log.warning("waiting for a queue: %s", error)
            self._is_logged = True
        await self._carrier.sleep(min(left, PAUSE_SECONDS))
