"""Connects a FastAPI app with its runtime."""

import inspect
import logging
import os
from collections.abc import Callable, Collection
from typing import Any

from fastapi import FastAPI, Request
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import JSONResponse
from starlette.routing import Route

from outrigger import (
    AsyncClient,
    CallFailed,
    Client,
    Event,
    OutriggerError,
    Rejected,
    StreamEvent,
    Worker,
)
from outrigger._async.actors import AsyncActor
from outrigger._async.deliveries import AsyncDeliveries
from outrigger._ids import combine
from outrigger._sync.actors import Actor
from outrigger._sync.deliveries import Deliveries
from outrigger.fastapi._actors import ActorRoutes
from outrigger.fastapi._middleware import Middleware
from outrigger.fastapi._once import Handler, once_endpoint
from outrigger.fastapi._worker import add_worker

# Longer than the runtime keeps an idle connection, so that none is closed as it is reused.
KEEP_ALIVE_SECONDS = 75

log = logging.getLogger("outrigger")


class Outrigger:
    """Adds handlers whose effect happens once to `app`, and passes on traces and deadlines.

    A `def` handler gets a `Transaction` and uses `client`. An `async def` handler gets an
    `AsyncTransaction` and uses `async_client`. The `options` are those of `Client`.
    If the app declares workflows or steps, a `Worker` runs them as long as the app serves. Give
    a `worker` of your own for other options, or `False` if another process runs them.
    If `APP_API_TOKEN` is set, every request needs it, except for `public_paths`.
    """

    def __init__(
        self,
        app: FastAPI,
        *,
        public_paths: Collection[str] = (),
        worker: Worker | bool = True,
        **options: Any,
    ) -> None:
        self.client = Client(**options)
        self.async_client = AsyncClient(**options)
        self._app = app
        self._subscriptions: list[dict[str, Any]] = []
        self._actors = ActorRoutes(self._add_route, self.client, self.async_client)
        app.add_middleware(Middleware, public_paths=public_paths)
        app.exception_handler(Rejected)(_refuse)
        app.exception_handler(OutriggerError)(_fail)
        if worker:
            add_worker(app, Worker(**options) if worker is True else worker)

    def actor[Class: type[Actor[Any] | AsyncActor[Any]]](self, kind: Class) -> Class:
        """Hosts a subclass of `Actor` or `AsyncActor`. The name of the class is the actor type."""
        self._actors.add(kind)
        return kind

    def once(self, handler: Handler) -> Handler:
        """Makes a handler with a parameter `tx` commit once for each `Idempotency-Key`.

        Put it below `@app.post`. The handler may run several times. A duplicate gets the first
        return value, so return data and not a `Response`. Background tasks, headers and cookies
        count only for the attempt that commits, and are not in its receipt.
        """
        return once_endpoint(handler, self.client, self.async_client)

    def subscribe[H: Handler](
        self,
        topic: str,
        *,
        pubsub: str | None = None,
        dead_letter_topic: str | None = None,
        consumer_id: str | None = None,
    ) -> Callable[[H], H]:
        """Makes `handler(data, tx)` or `handler(data, tx, event)` commit once for each event.

        `data` has the type of its annotation. A final `Rejected` drops the event; after any other
        error, the event is delivered again. `topic` may be a pattern such as `orders.*`. A further
        handler of a topic needs a `consumer_id`, the name of its own consumer group.
        """

        def register(handler: H) -> H:
            parameters = list(inspect.signature(handler, eval_str=True).parameters.values())
            if len(parameters) not in (2, 3):
                raise TypeError(f"{handler.__name__} must take (data, tx) or (data, tx, event)")
            data = parameters[0]
            kind = None if data.annotation is data.empty else data.annotation

            def call(event: Event, tx: object) -> Any:
                return handler(*(event.data_as(kind), tx, event)[: len(parameters)])

            is_async = inspect.iscoroutinefunction(handler)
            subscription = self._add_subscription(pubsub, topic, consumer_id, Event, call, is_async)
            if dead_letter_topic:
                subscription["deadLetterTopic"] = dead_letter_topic
            return handler

        return register

    def projection[H: Handler](
        self, topic: str, *, pubsub: str | None = None, consumer_id: str | None = None
    ) -> Callable[[H], H]:
        """Makes `handler(event, tx)` commit once for each `StreamEvent` of a topic.

        Any error halts the event's stream until a retry succeeds, so ignore unknown event types.
        A rebuild applies every event again, so delete the view first.
        """

        def register(handler: H) -> H:
            is_async = inspect.iscoroutinefunction(handler)
            self._add_subscription(pubsub, topic, consumer_id, StreamEvent, handler, is_async)
            return handler

        return register

    def serve(self, **options: Any) -> None:
        """Serves the app on 127.0.0.1 at `APP_PORT`, or at a free port, which the runtime finds.

        The `options` are those of `uvicorn.run`.
        """
        # An app with another server need not have uvicorn.
        import uvicorn

        defaults: dict[str, Any] = {
            "host": "127.0.0.1",
            "port": int(os.environ.get("APP_PORT") or 0),
            "log_level": "warning",
            "timeout_keep_alive": KEEP_ALIVE_SECONDS,
        }
        uvicorn.run(self._app, **(defaults | options))

    def _add_subscription(
        self,
        pubsub: str | None,
        topic: str,
        consumer_id: str | None,
        kind: type[Event],
        call: Handler,
        is_async: bool,
    ) -> dict[str, Any]:
        pubsub = pubsub or self.client._store.pubsub
        # No gateway serves /dapr. The hash keeps a topic's characters out of the route's syntax.
        names = [pubsub, topic, consumer_id] if consumer_id else [pubsub, topic]
        route = f"/dapr/events/{combine(*names)}"
        if any(it["route"] == route for it in self._subscriptions):
            raise ValueError(f"the topic {topic!r} already has a handler; use another consumer_id")
        deliveries = Deliveries(self.client._store, pubsub, topic, consumer_id)
        async_deliveries = AsyncDeliveries(self.async_client._store, pubsub, topic, consumer_id)

        async def deliver(request: Request) -> JSONResponse:
            try:
                event = kind(await request.json())
                if is_async:
                    await async_deliveries.apply(event, lambda tx: call(event, tx))
                else:
                    await run_in_threadpool(deliveries.apply, event, lambda tx: call(event, tx))
            except Exception as error:
                if isinstance(error, Rejected) and error.is_final:
                    log.warning("an event of %r was rejected: %s", topic, error)
                    return JSONResponse({"status": "DROP"})
                # The app's own error handlers might respond with 404, which drops the event.
                log.exception("an event of %r failed, and will be delivered again", topic)
                return JSONResponse({"status": "RETRY", "detail": repr(error)}, 500)
            return JSONResponse({"status": "SUCCESS"})

        if not self._subscriptions:
            self._add_route("GET", "/dapr/subscribe", self._list_subscriptions)
        self._add_route("POST", route, deliver)
        subscription: dict[str, Any] = {"pubsubname": pubsub, "topic": topic, "route": route}
        if consumer_id:
            # In the app's group, it would not find the duplicates that it has recorded so far.
            subscription["metadata"] = {"consumerID": consumer_id, "requireConsumerID": "true"}
        self._subscriptions.append(subscription)
        return subscription

    def _add_route(self, method: str, path: str, endpoint: Handler) -> None:
        # In front, so that no catch-all route of the app acknowledges an event.
        route = Route(path, endpoint, methods=[method], include_in_schema=False)
        self._app.router.routes.insert(0, route)

    async def _list_subscriptions(self, request: Request) -> JSONResponse:
        return JSONResponse(self._subscriptions)


async def _refuse(request: Request, refusal: Rejected) -> JSONResponse:
    return JSONResponse({"detail": refusal.message}, refusal.status)


async def _fail(request: Request, error: OutriggerError) -> JSONResponse:
    # Never the error's own status: a 4xx would tell the caller that nothing was done.
    # The message stays in the log, since it can have keys and the responses of other apps.
    # A failed call is an ordinary event whose message names the cause, so it needs no traceback.
    is_ordinary = isinstance(error, CallFailed) and not log.isEnabledFor(logging.DEBUG)
    traceback = None if is_ordinary else error
    log.error("%s %s failed: %s", request.method, request.url.path, error, exc_info=traceback)
    return JSONResponse({"detail": type(error).__name__, "code": error.code}, 500)
