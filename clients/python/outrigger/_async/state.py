"""The values of a state store."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from http import HTTPStatus
from typing import Any

from outrigger import _receipts, _wire, _writes
from outrigger._async.deliveries import GENERATION_PREFIX
from outrigger._async.retries import AsyncRetries
from outrigger._async.store import AsyncStore
from outrigger._errors import Conflict, OutriggerError
from outrigger._models import Entry
from outrigger._time import Duration
from outrigger._values import convert

PAGE_SIZE = 200
HIDDEN_PREFIXES = (_receipts.PREFIX, GENERATION_PREFIX)


class AsyncState:
    """Keys and values. A read returns plain JSON, or the type that you give as `kind`."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store

    async def get[T = Any](self, key: str, kind: type[T] | None = None) -> T | None:
        """The value of `key`, or `None` if it is absent."""
        found = await self._store.read(key, strong=False)
        return convert(found.value, kind) if found else None

    async def entry[T = Any](self, key: str, kind: type[T] | None = None) -> Entry[T] | None:
        """The value of `key` with its etag, or `None` if it is absent."""
        found = await self._store.read(key)
        return Entry(key, convert(found.value, kind), found.etag) if found else None

    async def put(
        self,
        key: str,
        value: object,
        *,
        ttl: Duration | None = None,
        etag: str | None = None,
        create_only: bool = False,
    ) -> None:
        """Saves a value. Raises `Conflict` if `etag` is stale, or `create_only` finds the key."""
        if create_only and etag is not None:
            raise ValueError("give either etag or create_only")
        item = _writes.item(key, value, ttl)
        if create_only or etag is not None:
            item |= _writes.guard(etag)
        await self._store.send(_wire.save_state(self._store.name), [item])

    async def delete(self, key: str, *, etag: str | None = None) -> None:
        """Deletes `key` if it exists. Raises `Conflict` if `etag` is stale."""
        headers = {} if etag is None else {"if-match": _writes.required(etag, "the etag")}
        await self._store.send(_wire.delete_state(self._store.name, key), headers=headers)

    async def update[T = Any](
        self,
        key: str,
        change: Callable[[T | None], T],
        kind: type[T] | None = None,
        *,
        ttl: Duration | None = None,
    ) -> T:
        """Saves and returns `change(value)`. After a conflict, `change` runs again.

        `change` gets `None` if the key is absent. Like `put`, this replaces the key's `ttl`.
        """
        retries = AsyncRetries()
        while True:
            old = await self.entry(key, kind)
            new = change(old.value if old else None)
            # A forgotten `return` must not erase the value.
            if new is None:
                raise TypeError("the function of update must return the new value")
            try:
                await self.put(
                    key, new, ttl=ttl, etag=old.etag if old else None, create_only=not old
                )
                return new
            except Conflict as conflict:
                await retries.pause_or_raise(conflict)

    async def list[T = Any](
        self, prefix: str = "", kind: type[T] | None = None, *, page_size: int = PAGE_SIZE
    ) -> AsyncIterator[Entry[T]]:
        """All entries whose keys begin with `prefix`."""
        query = {"prefix": prefix, "values": "true", "limit": page_size}
        while True:
            response = await self._store.send(_wire.list_state(self._store.name), query=query)
            page: _wire.StatePage = response.json()
            for item in _visible(page["items"]):
                yield _entry(item, kind)
            if page["next"] is None:
                return
            query["after"] = page["next"]

    async def query[T = Any](
        self,
        filter: Mapping[str, Any],
        kind: type[T] | None = None,
        *,
        sort: Sequence[str] = (),
        prefix: str | None = None,
        page_size: int = PAGE_SIZE,
    ) -> AsyncIterator[Entry[T]]:
        """All entries whose values match a filter such as `{"GT": {"cents": 100}}`.

        `sort` has paths, with `-` in front for descending order. Give a `prefix` where you can:
        the runtime examines a limited number of keys, and receipts count too.
        """
        order = [
            {"key": path.removeprefix("-"), "order": "DESC" if path.startswith("-") else "ASC"}
            for path in sort
        ]
        paging: dict[str, object] = {"limit": page_size}
        while True:
            response = await self._store.send(
                _wire.query_state(self._store.name),
                {"filter": filter, "sort": order, "page": paging},
                query={"metadata.prefix": prefix},
            )
            if response.status == HTTPStatus.NO_CONTENT:
                return
            page: _wire.StateQueryResults = response.json()
            for item in _visible(page["results"]):
                yield _entry(item, kind)
            if not page.get("token"):
                return
            paging["token"] = page["token"]


def _visible(items: list[_wire.BulkStateItem]) -> Iterable[_wire.BulkStateItem]:
    return (item for item in items if not item["key"].startswith(HIDDEN_PREFIXES))


def _entry[T = Any](item: _wire.BulkStateItem, kind: type[T] | None) -> Entry[T]:
    if error := item.get("error"):
        raise OutriggerError(f"the value of {item['key']!r} cannot be read: {error}")
    return Entry(item["key"], convert(item.get("data"), kind), item.get("etag") or "")
