"""Applies delivered events once. An adapter for a web framework builds on this."""

import os
import re
from collections.abc import Awaitable, Callable

from outrigger import _ids, _wire
from outrigger._async.store import AsyncStore
from outrigger._async.transactions import AsyncTransaction, transact
from outrigger._models import Event, StreamEvent
from outrigger._values import encode
from outrigger._writes import required

INBOX_PREFIX = "inbox:"
GENERATION_PREFIX = "outrigger-generation:"
WILDCARD = re.compile(r"\*$|(^|[/.])[*#+>]($|[/.])")


class AsyncDeliveries:
    """The deliveries to one handler."""

    def __init__(
        self, store: AsyncStore, pubsub: str, topic: str, consumer_id: str | None = None
    ) -> None:
        self._store = store
        self._pubsub = pubsub
        self._topic = topic
        self._is_pattern = bool(WILDCARD.search(topic))
        self._consumer_id = consumer_id
        self._app_id = os.environ.get("APP_ID", "")

    async def apply(
        self, event: Event, work: Callable[[AsyncTransaction], Awaitable[object]]
    ) -> None:
        id = await self._identify(event)
        if isinstance(event, StreamEvent):
            id = _ids.derive(id, await self._generation(event))
            # What a rebuild delivers again is no duplicate.
            if rebuild := event.attributes.get("projectionrebuild"):
                id = _ids.derive(id, str(rebuild))
        # A rejection leaves no record, so that a redriven dead letter is handled anew.
        if not await self._store.read(INBOX_PREFIX + id):
            await transact(self._store, id, work)

    async def _identify(self, event: Event) -> str:
        origin = [event.attributes.get(name) or "" for name in ("source", "subject")]
        id = required(event.id, "the id of an event")
        return _ids.combine(await self._group(), self._pubsub, self._topic_of(event), *origin, id)

    async def _generation(self, event: Event) -> str:
        """An operator can change this, so that no event of a replay passes for a duplicate."""
        name = "/".join([self._pubsub, self._topic_of(event), await self._group()])
        found = await self._store.read(GENERATION_PREFIX + name)
        return encode(found.value).decode() if found else ""

    async def _group(self) -> str:
        """Handlers and apps may share an inbox, and each has to handle the event."""
        if self._consumer_id:
            return self._consumer_id
        if not self._app_id:
            self._app_id = (await self._store.api.send(_wire.get_metadata())).json()["id"]
        return f"{self._app_id}--{self._topic}" if self._is_pattern else self._app_id

    def _topic_of(self, event: Event) -> str:
        # The attribute of a dead letter names the topic where it failed.
        return (event.topic or self._topic) if self._is_pattern else self._topic
