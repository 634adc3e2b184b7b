"""What the values, counters and transactions of one state store share."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Literal

from outrigger import _wire
from outrigger._async.api import NO_BODY, AsyncApi
from outrigger._context import served
from outrigger._http import Response, Route
from outrigger._models import Entry
from outrigger._writes import as_query

OnPending = Literal["proceed", "fail", "wait"]


@dataclass(frozen=True)
class AsyncStore:
    api: AsyncApi
    name: str
    pubsub: str
    on_pending: OnPending
    skip_outbox: bool
    fence: Callable[[], str] | None = None
    """Under a lock: gives the header `If-Fence`, or raises `LockLost`."""

    def metadata(self) -> dict[str, str]:
        """How to treat the semantic locks of sagas. A step is not held up by its own saga."""
        if self.on_pending == "proceed":
            return {}
        saga_id = served().saga_id
        return {"onPending": self.on_pending, **({"sagaId": saga_id} if saga_id else {})}

    async def send(
        self,
        route: Route,
        body: object = NO_BODY,
        *,
        query: Mapping[str, object] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Response:
        fence = {"if-fence": self.fence()} if self.fence else {}
        query = {**as_query(self.metadata()), **(query or {})}
        return await self.api.send(route, body, query=query, headers=fence | (headers or {}))

    async def read(self, key: str, *, strong: bool = True) -> Entry[Any] | None:
        """A strong read bypasses caches, as any read must on which a write depends."""
        query = {"consistency": "strong" if strong or self.fence else None}
        response = await self.send(_wire.get_state(self.name, key), query=query)
        if response.status == HTTPStatus.NO_CONTENT:
            return None
        return Entry(key, response.json(), response.headers.get("etag", ""))
