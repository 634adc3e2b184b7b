"""Event streams."""

from collections.abc import AsyncIterator, Callable, Iterable
from copy import deepcopy
from dataclasses import replace

from outrigger import _ids, _wire
from outrigger._async.api import AsyncApi
from outrigger._async.retries import AsyncRetries
from outrigger._errors import Conflict
from outrigger._models import Appended, NewEvent, StreamEvent
from outrigger._time import Duration, seconds
from outrigger._writes import required


class AsyncStream:
    """The events of one entity, in order. A stream that does not exist is empty."""

    def __init__(self, api: AsyncApi, pubsub: str, topic: str, id: str) -> None:
        self._api = api
        self._topic = (pubsub, topic)
        self._id = id

    async def read(
        self, start: int = 1, *, page_size: int | None = None
    ) -> AsyncIterator[StreamEvent]:
        """All events from the version `start` on."""
        query = {"from": start, "limit": page_size}
        while query["from"] is not None:
            response = await self._api.send(_wire.read_stream(*self._topic, self._id), query=query)
            page: _wire.StreamPage = response.json()
            for envelope in page["events"]:
                yield StreamEvent(envelope)
            query["from"] = page["next"]

    async def append(self, *events: NewEvent, expected_version: int | None = None) -> Appended:
        """Appends all events or none. Raises `Conflict` if the version is not the expected one."""
        body: _wire.AppendToStreamBody = {
            "events": [{"id": it.id, "type": it.type, "data": it.data} for it in events],
            "expectedVersion": expected_version,
        }
        response = await self._api.send(_wire.append_to_stream(*self._topic, self._id), body)
        last: _wire.StreamPosition = response.json()
        return Appended(last["version"], last["position"])

    async def load[T](self, initial: T, fold: Callable[[T, StreamEvent], T]) -> tuple[T, int]:
        """Folds all events into a copy of `initial`. Returns the state and its version."""
        state, version = deepcopy(initial), 0
        async for event in self.read():
            state, version = fold(state, event), event.version
        return state, version

    async def update[T](
        self,
        initial: T,
        fold: Callable[[T, StreamEvent], T],
        decide: Callable[[T], Iterable[NewEvent]],
        *,
        id: str | None = None,
    ) -> Appended | None:
        """Loads the state and appends the events `decide(state)`; again after a conflict.

        Updates with the same `id` append once, and the ids of their events derive from it.
        A decision without events leaves no record, so a retry decides anew.
        Returns `None` if there are no events, or if the stream has those of `id` already.
        """
        first_id = None if id is None else _event_id(id, 0)
        retries = AsyncRetries()
        while True:
            state, version = deepcopy(initial), 0
            async for event in self.read():
                if event.id == first_id:
                    return None
                state, version = fold(state, event), event.version
            events = list(decide(state))
            if id is not None:
                events = [replace(it, id=_event_id(id, index)) for index, it in enumerate(events)]
            try:
                return await self.append(*events, expected_version=version) if events else None
            except Conflict as conflict:
                await retries.pause_or_raise(conflict)

    async def wait_for_projection(
        self, group: str, appended: Appended, *, timeout: Duration = 10
    ) -> None:
        """Waits until a projection has handled an append. `group` is usually the id of its app.

        After `timeout`, it raises an error with the code `ERR_PROJECTION_BEHIND`.
        """
        await self._api.send(
            _wire.await_projection(*self._topic, group),
            query={"reached": appended.position, "waitInSeconds": seconds(timeout)},
            timeout=seconds(timeout) + self._api.timeout,
        )


def _event_id(update_id: str, index: int) -> str:
    return _ids.derive(required(update_id, "the id"), str(index))
