"""The base class of actors, and the proxy that calls them."""

import inspect
import json
import re
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, cast

from outrigger import _wire
from outrigger._actor_class import ActorBase, Method, methods_of
from outrigger._async.api import NO_BODY, AsyncApi
from outrigger._errors import CallFailed, OutriggerError, Rejected
from outrigger._http import Response, Route
from outrigger._values import convert
lazy from outrigger._async.client import AsyncClient

# The runtime turns each status but 200 into a 500, whose message ends with the actor's response.
ACTOR_RESPONSE = re.compile(r"error from actor service: \(\d+\) (.*)", re.DOTALL)
# Some of Dapr's SDKs report an exception with the status 200 and this header.
ERROR_HEADER = "x-daprerrorresponseheader"


class AsyncActor[S](ActorBase[S]):
    """An object with an `id` and a `state`, which handles one call at a time.

    The state of a new actor is `S()`. It is saved when a method returns, and not when it raises.
    Each call gets a new instance, so only `state` lasts. Callers can reach every method whose
    name has no leading underscore. Such a method takes one argument, or none.
    """

    def __init__(self, id: str, state: S, client: AsyncClient) -> None:
        super().__init__(id, state)
        self.client = client


def proxy[A: AsyncActor[Any]](api: AsyncApi, kind: type[A], id: str, headers: dict[str, str]) -> A:
    """An object that has the public methods of `kind`, and nothing else."""

    def remote(route: Route, method: Method) -> Callable[..., Any]:
        signature = inspect.signature(method.function)

        async def call(*positional: object, **named: object) -> Any:
            _, *given = signature.bind(None, *positional, **named).args
            body = given[0] if given else NO_BODY
            response = await api.send(route, body, headers=headers, check=False)
            if not response.ok or ERROR_HEADER in response.headers:
                raise _failure(route, response)
            return convert(response.json_or_text(), method.result_type)

        return call

    calls = {
        name: remote(_wire.invoke_actor(kind.__name__, id, name), method)
        for name, method in methods_of(kind).items()
    }
    return cast(A, SimpleNamespace(**calls))


def _failure(route: Route, response: Response) -> OutriggerError:
    error = response.error()
    if found := ACTOR_RESPONSE.search(error.message):
        with suppress(ValueError):
            match json.loads(found[1]):
                case {"rejected": {"status": int(status), "message": str(message)}}:
                    return Rejected(message, status)
    return CallFailed(
        f"{route.path} failed: {error}",
        code=error.code,
        status=response.status,
        body=response.json_or_text(),
    )
