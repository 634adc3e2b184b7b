"""The entry point of the library."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Self
from urllib.parse import quote

from outrigger import _wire, _writes
from outrigger._async.actors import AsyncActor, proxy
from outrigger._async.api import NO_BODY, AsyncApi
from outrigger._async.locks import AsyncLock, hold
from outrigger._async.sagas import AsyncSagas
from outrigger._async.scope import AsyncScope
from outrigger._async.store import AsyncStore, OnPending
from outrigger._async.streams import AsyncStream
from outrigger._async.workflows import AsyncWorkflows
from outrigger._errors import CallFailed
from outrigger._http import segment
from outrigger._time import Duration, seconds
from outrigger._values import convert

# What stays as it is in an idempotency key. The rest is percent-encoded to fit into a header.
KEY_PUNCTUATION = "!#$&'()*+,/:;<=>?@[]^`{|}"


class AsyncClient(AsyncScope):
    """A client of the app's runtime. Make one and share it; it connects when it is first used.

    Args:
        endpoint: By default `DAPR_HTTP_ENDPOINT`, or else `DAPR_HTTP_PORT` (3500) on 127.0.0.1.
        token: By default `DAPR_API_TOKEN`.
        store, pubsub, lock_store: The components to use unless an operation names another.
        timeout: The limit of one request. Every duration is a `timedelta` or a number of seconds.
        on_pending: What a request does if a saga has a semantic lock on its key.
        skip_outbox: A store's outbox gets only the events of `tx.publish`, and none for `tx.put`.
    """

    def __init__(
        self,
        endpoint: str | None = None,
        *,
        token: str | None = None,
        store: str = "statestore",
        pubsub: str = "pubsub",
        lock_store: str = "lockstore",
        timeout: Duration = 60,
        on_pending: OnPending = "proceed",
        skip_outbox: bool = False,
    ) -> None:
        self._api = AsyncApi(endpoint, token, seconds(timeout))
        self._lock_store = lock_store
        self.sagas = AsyncSagas(self._api)
        self.workflows = AsyncWorkflows(self._api)
        super().__init__(AsyncStore(self._api, store, pubsub, on_pending, skip_outbox))

    async def publish(
        self,
        topic: str,
        data: object,
        *,
        partition_key: str | None = None,
        delay: Duration | None = None,
        pubsub: str | None = None,
    ) -> None:
        """Publishes an event. Events with the same `partition_key` are handled in order."""
        route = _wire.publish_event(pubsub or self._store.pubsub, topic)
        metadata = _writes.event_metadata(partition_key, delay)
        await self._api.send(route, data, query=_writes.as_query(metadata))

    async def call[T = Any](
        self,
        app: str,
        path: str,
        body: object = None,
        kind: type[T] | None = None,
        *,
        method: str = "POST",
        idempotency_key: str | None = None,
        query: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: Duration | None = None,
    ) -> T:
        """Calls an app with a JSON body. Returns its JSON or text, or raises `CallFailed`.

        In `path`, only `/` is special: do not percent-encode it, and give parameters as `query`.
        """
        encoded = "/".join(part and segment(part) for part in path.removeprefix("/").split("/"))
        fields = dict(headers or {})
        if idempotency_key is not None:
            key = _writes.required(idempotency_key, "the idempotency key")
            fields["idempotency-key"] = quote(key, safe=KEY_PUNCTUATION)
        response = await self._api.send(
            _wire.invoke_service(app, encoded)._replace(method=method.upper()),
            NO_BODY if body is None else body,
            query=query,
            headers=fields,
            timeout=None if timeout is None else seconds(timeout),
            check=False,
        )
        if not response.ok:
            error = response.error()
            raise CallFailed(
                f"{method} {path} of {app} failed: {error}",
                code=error.code,
                status=response.status,
                body=response.json_or_text(),
            )
        return convert(response.json_or_text(), kind)

    def actor[A: AsyncActor[Any]](
        self, kind: type[A], id: str, *, idempotency_key: str | None = None
    ) -> A:
        """A proxy whose methods call the actor `id` of the class `kind`.

        With `idempotency_key`, each method has its effect once, however often it is called.
        """
        headers = {}
        if idempotency_key is not None:
            key = _writes.required(idempotency_key, "the idempotency key")
            headers["idempotency-key"] = quote(key, safe=KEY_PUNCTUATION)
        return proxy(self._api, kind, id, headers)

    def lock(
        self, name: str, *, ttl: Duration = 30, wait: Duration = 30, lock_store: str | None = None
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Holds and renews a lock while a block runs. Raises `LockTimeout` after `wait`.

        A loss raises `LockLost`. With asyncio, the block is cancelled before the lease can expire.
        A thread learns of the loss when it next uses the lock, or when it leaves the block.
        """
        return hold(self._store, lock_store or self._lock_store, name, seconds(ttl), seconds(wait))

    def stream(self, topic: str, id: str, *, pubsub: str | None = None) -> AsyncStream:
        """The stream `id` of a topic that the broker lists under `streams`."""
        return AsyncStream(self._api, pubsub or self._store.pubsub, topic, id)

    async def close(self) -> None:
        """Closes the idle connections."""
        self._api.pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
