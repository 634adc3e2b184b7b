"""The access to a state store that a client and a lock both offer."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from outrigger._async.counters import AsyncCounters
from outrigger._async.state import AsyncState
from outrigger._async.store import AsyncStore, OnPending
from outrigger._async.transactions import AsyncTransaction, transact, transact_once
from outrigger._values import convert


class AsyncScope:
    """The `state`, `counters` and transactions of one store."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store
        self.state = AsyncState(store)
        self.counters = AsyncCounters(store)

    def using(self, store: str | None = None, *, on_pending: OnPending | None = None) -> AsyncScope:
        """The same access to another `store`, or with another rule for keys that a saga locks."""
        old = self._store
        return AsyncScope(
            replace(old, name=store or old.name, on_pending=on_pending or old.on_pending)
        )

    async def transaction[T](self, work: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """Runs `work(tx)`, commits its writes and events together, and returns its result.

        After a conflict, `work` runs again. If it raises, nothing is committed.
        """
        result, _ = await transact(self._store, None, work)
        return result

    async def once[T = Any](
        self,
        id: str,
        work: Callable[[AsyncTransaction], Awaitable[object]],
        kind: type[T] | None = None,
    ) -> T:
        """Like `transaction`, but all calls with this `id` within a week commit once.

        Each gets the first result, as plain JSON or as `kind`, or the first final `Rejected`.
        `work` may still run several times, so give its calls the idempotency key `tx.key(...)`.
        """
        result, _ = await transact_once(self._store, id, work)
        return convert(result, kind)
