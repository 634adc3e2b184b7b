"""The counters of a state store."""

from outrigger import _wire
from outrigger._async.store import AsyncStore
from outrigger._writes import required


class AsyncCounters:
    """Integers of 64 bits, to which many writers can add without conflicts."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store

    async def add(self, key: str, amount: int = 1, *, id: str | None = None) -> None:
        """Adds `amount`, which may be negative. Additions with the same `id` count once."""
        body: _wire.AddToCounterBody = {"add": amount}
        if id is not None:
            body["inboxId"] = required(id, "the id")
        await self._store.send(_wire.add_to_counter(self._store.name, key), body)

    async def get(self, key: str) -> int:
        """The sum of all additions, which is 0 at first."""
        response = await self._store.send(_wire.get_counter(self._store.name, key))
        counter: _wire.Counter = response.json()
        return counter["value"]
