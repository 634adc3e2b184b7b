"""Retries after conflicts."""

from itertools import islice

from outrigger._errors import Conflict
from outrigger._tasks import sleep
from outrigger._time import CONFLICT_RETRIES, pauses


class AsyncRetries:
    """The retries that one operation has left."""

    def __init__(self) -> None:
        self._pauses = islice(pauses(), CONFLICT_RETRIES)

    async def pause_or_raise(self, conflict: Conflict) -> None:
        pause = next(self._pauses, None)
        if pause is None:
            raise conflict
        await sleep(pause)
