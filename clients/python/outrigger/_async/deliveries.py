"""Applies delivered events once. An adapter for a web framework builds on this."""

import os
from collections.abc import Awaitable, Callable

from outrigger import _ids, _wire
from outrigger._async.store import AsyncStore
from outrigger._async.transactions import AsyncTransaction, transact
from outrigger._models import Event, StreamEvent
from outrigger._values import encode
from outrigger._writes import required

INBOX_PREFIX = "inbox:"
GENERATION_PREFIX = "outrigger-generation:"


class AsyncDeliveries:
    """The deliveries of one topic."""

    def __init__(self, store: AsyncStore, pubsub: str, topic: str) -> None:
        self._store = store
        self._topic = (pubsub, topic)
        self._app_id = os.environ.get("APP_ID", "")

    async def apply(
        self, event: Event, work: Callable[[AsyncTransaction], Awaitable[object]]
    ) -> None:
        id = await self._identify(event)
        if isinstance(event, StreamEvent):
            id = _ids.derive(id, await self._generation())
            # What a rebuild delivers again is no duplicate.
            if rebuild := event.attributes.get("projectionrebuild"):
                id = _ids.derive(id, str(rebuild))
        # A rejection leaves no record, so that a redriven dead letter is handled anew.
        if not await self._store.read(INBOX_PREFIX + id):
            await transact(self._store, id, work)

    async def _identify(self, event: Event) -> str:
        # Apps that share a key prefix share an inbox, and each has to handle the event.
        if not self._app_id:
            self._app_id = (await self._store.api.send(_wire.get_metadata())).json()["id"]
        origin = [event.attributes.get(name) or "" for name in ("source", "subject")]
        id = required(event.id, "the id of an event")
        return _ids.combine(self._app_id, *self._topic, *origin, id)

    async def _generation(self) -> str:
        """An operator can change this, so that no event of a replay passes for a duplicate."""
        found = await self._store.read(GENERATION_PREFIX + "/".join([*self._topic, self._app_id]))
        return encode(found.value).decode() if found else ""
