"""Serves Dapr's callbacks for actors."""

import inspect
import json
import logging
import math
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Any

from fastapi import Request, Response
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import JSONResponse

from outrigger import Actor, AsyncActor, AsyncClient, Client, Rejected, _receipts
from outrigger._async.actor_host import AsyncActorHost
from outrigger._context import served
from outrigger._ids import combine
from outrigger._sync.actor_host import ActorHost
from outrigger._values import encode

Endpoint = Callable[[Request], Awaitable[Response]]

CALLER_HEADERS = ("dapr-caller-namespace", "dapr-caller-app-id")
CANCEL_HEADER = "x-daprremindercancel"
# The refusal's own status is in the body, since the runtime takes a 404 for a missing method.
REFUSAL_STATUS = 422

log = logging.getLogger("outrigger")


class ActorRoutes:
    """The actor types of an app."""

    def __init__(
        self,
        add_route: Callable[[str, str, Endpoint], None],
        client: Client,
        async_client: AsyncClient,
    ) -> None:
        self._add_route = add_route
        self._client = client
        self._async_client = async_client
        self._types: list[str] = []

    def add(self, kind: type[Actor[Any] | AsyncActor[Any]]) -> None:
        if kind.__name__ in self._types:
            raise ValueError(f"the actor type {kind.__name__} is already hosted")
        if issubclass(kind, AsyncActor):
            callbacks = Callbacks(AsyncActorHost(kind, self._async_client))
        else:
            callbacks = Callbacks(ActorHost(kind, self._client))

        # Not before, so that an app without our actors can leave this route to Dapr's SDK.
        if not self._types:
            self._add_route("GET", "/dapr/config", self._configuration)
        self._types.append(kind.__name__)
        path = f"/actors/{kind.__name__}/{{id}}"
        self._add_route("DELETE", path, callbacks.deactivate)
        self._add_route("PUT", path + "/method/{name}", _as_turn(callbacks.call))
        self._add_route("PUT", path + "/method/remind/{name}", _as_turn(callbacks.fire))
        self._add_route("PUT", path + "/method/timer/{name}", _as_turn(callbacks.fire))

    async def _configuration(self, request: Request) -> Response:
        return JSONResponse({"entities": self._types})


class Callbacks:
    """The endpoints of one actor type."""

    def __init__(self, host: ActorHost | AsyncActorHost) -> None:
        self._host = host
        self._is_async = isinstance(host, AsyncActorHost)
        for method in host.methods.values():
            if inspect.iscoroutinefunction(method.function) != self._is_async:
                raise TypeError(
                    f"{method.function.__qualname__}: the public methods of an Actor are `def`, "
                    "and those of an AsyncActor are `async def`"
                )

    async def call(self, request: Request) -> Response:
        id, method = request.path_params["id"], request.path_params["name"]
        if method not in self._host.methods:
            return JSONResponse({"detail": "the actor has no such method"}, HTTPStatus.NOT_FOUND)
        body = await request.body()
        try:
            arguments = [json.loads(body)] if body else []
        except ValueError as error:
            raise Rejected("the body is not valid JSON", HTTPStatus.BAD_REQUEST) from error
        # As in the runtime, each calling app and each method has keys of its own.
        caller = [request.headers.get(name, "") for name in CALLER_HEADERS]
        key = request.headers.get("idempotency-key")
        call_id = combine(*caller, method, key) if key else None
        receipt = await self._run(self._host.call, id, method, arguments, call_id)
        return Response(encode(_receipts.outcome(receipt)), media_type="application/json")

    async def fire(self, request: Request) -> Response:
        id, registration_id = request.path_params["id"], request.path_params["name"]
        firing = (await request.json()).get("data")
        # Ending a reminder of Dapr's SDK, which has other data, would lose it without a word.
        if not isinstance(firing, dict) or not {"name", "method"} <= firing.keys():
            raise ValueError("this library has not set the reminder")
        goes_on = await self._run(self._host.fire, id, registration_id, firing)
        return Response(headers={} if goes_on else {CANCEL_HEADER: "true"})

    async def deactivate(self, request: Request) -> Response:
        self._host.deactivate(request.path_params["id"])
        return Response()

    async def _run(self, work: Callable[..., Any], *arguments: object) -> Any:
        return await (work(*arguments) if self._is_async else run_in_threadpool(work, *arguments))


def _as_turn(endpoint: Endpoint) -> Endpoint:
    async def serve(request: Request) -> Response:
        # A turn outlasts its caller's patience. A save that is cut short has an unknown outcome.
        served().deadline = math.inf
        try:
            return await endpoint(request)
        except Rejected as refusal:
            return JSONResponse(_receipts.of_refusal(refusal), REFUSAL_STATUS)
        except Exception:
            # The app's own error handlers might respond with 200, which ends a reminder.
            log.exception("%s failed", request.url.path)
            detail = "the actor failed; the app's log has the reason"
            return JSONResponse({"detail": detail}, HTTPStatus.INTERNAL_SERVER_ERROR)

    return serve
