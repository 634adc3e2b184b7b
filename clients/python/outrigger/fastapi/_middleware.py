"""Checks the app's token, and makes the request known to the clients."""

import hmac
import math
import os
from collections.abc import Collection

from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from outrigger._context import serving
from outrigger._http import TOKEN_HEADER


class Middleware:
    def __init__(self, app: ASGIApp, public_paths: Collection[str]) -> None:
        self._app = app
        self._public_paths = frozenset(public_paths)
        self._token = os.environ.get("APP_API_TOKEN", "").strip().encode()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            return await self._app(scope, receive, send)
        headers = Headers(scope=scope)
        if not self._admits(scope["path"], headers):
            if scope["type"] == "websocket":
                return await WebSocketClose()(scope, receive, send)
            refusal = JSONResponse({"detail": f"{TOKEN_HEADER} is missing or wrong"}, 401)
            return await refusal(scope, receive, send)

        # `baggage` and `tracestate` may be split over several headers.
        with serving({name: ",".join(headers.getlist(name)) for name in headers}) as request:

            async def respond(message: Message) -> None:
                # The deadline is for the start of the response, and not for background tasks.
                request.deadline = math.inf
                await send(message)

            await self._app(scope, receive, respond)

    def _admits(self, path: str, headers: Headers) -> bool:
        if not self._token or path in self._public_paths:
            return True
        return hmac.compare_digest(headers.get(TOKEN_HEADER, "").encode("latin-1"), self._token)
