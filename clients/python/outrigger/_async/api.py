"""Requests to the runtime, with the token, the trace and a deadline."""

import math
import os
import time
from collections.abc import Mapping
from urllib.parse import quote, urlencode

import h11

from outrigger._async.pool import AsyncPool
from outrigger._context import TIMEOUT_HEADER, served
from outrigger._errors import OutriggerError, TimedOut
from outrigger._http import TOKEN_HEADER, Encoded, Response, Route, runtime_address
from outrigger._time import time_left
from outrigger._values import encode

# `None` is a body: JSON's null.
NO_BODY = object()


class AsyncApi:
    def __init__(self, endpoint: str | None, token: str | None, timeout: float) -> None:
        self.pool = AsyncPool(runtime_address(endpoint))
        self.timeout = timeout
        token = (os.environ.get("DAPR_API_TOKEN", "") if token is None else token).strip()
        self.credentials = {TOKEN_HEADER: token} if token else {}

    async def send(
        self,
        route: Route,
        body: object = NO_BODY,
        *,
        query: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
        check: bool = True,
    ) -> Response:
        """Sends one request, without the `query` values that are `None`.

        With `check`, a status other than 2xx is raised as the runtime's error.
        """
        request = served()
        deadline = min(
            request.deadline, time.monotonic() + (self.timeout if timeout is None else timeout)
        )
        target = route.path
        if given := {name: value for name, value in (query or {}).items() if value is not None}:
            target += "?" + urlencode(given, doseq=True, quote_via=quote)
        fields = request.trace | self.credentials
        content = b""
        if body is not NO_BODY:
            content = bytes(body) if isinstance(body, Encoded) else encode(body)
            fields["content-type"] = "application/json"
        fields |= {name.lower(): value for name, value in (headers or {}).items()}
        failure = f"no response to {route.method} {route.path} from the runtime at {self.pool.host}"
        try:
            # The header overrides the runtime's own timeouts, which a mere default must not do.
            if timeout is not None or math.isfinite(request.deadline):
                fields[TIMEOUT_HEADER] = str(math.ceil(time_left(deadline) * 1000))
            response = await self.pool.exchange(route.method, target, fields, content, deadline)
        except TimeoutError as error:
            raise TimedOut(f"{failure} in time") from error
        except (OSError, h11.RemoteProtocolError) as error:
            raise OutriggerError(f"{failure}: {error}") from error
        if check and not response.ok:
            raise response.error()
        return response
