"""Turns a handler with a transaction into an endpoint."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import is_dataclass
from functools import wraps
from typing import Any, get_args

from fastapi.params import Depends
from pydantic import BaseModel
from starlette.exceptions import HTTPException

from outrigger import AsyncClient, AsyncTransaction, Client, Rejected, Transaction
from outrigger._async import transactions as async_transactions
from outrigger._context import served
from outrigger._errors import TEMPORARY_STATUSES
from outrigger._sync import transactions
from outrigger._values import encode
from outrigger.fastapi._effects import Effects, effects_of_request

Handler = Callable[..., Any]

MISSING_ID = (
    "This request must have its effect once. Send it through the runtime with the header "
    "Idempotency-Key, and switch idempotency keys on for this app."
)
EFFECTS_PARAMETER = "_outrigger_effects"


def once_endpoint(handler: Handler, client: Client, async_client: AsyncClient) -> Handler:
    signature = inspect.signature(handler, eval_str=True)
    is_async = inspect.iscoroutinefunction(handler)
    parameters = dict(signature.parameters)
    kind = AsyncTransaction if is_async else Transaction
    tx_name = next((name for name, it in parameters.items() if it.annotation is kind), "tx")
    tx_parameter = parameters.pop(tx_name, None)
    if tx_parameter is None or tx_parameter.annotation not in (kind, signature.empty):
        raise TypeError(f"{handler.__name__} needs a parameter `tx: {kind.__name__}`")
    inputs = [name for name, parameter in parameters.items() if not _is_dependency(parameter)]

    def call(tx: object, arguments: dict[str, Any]) -> Any:
        copies = {name: _copy(arguments[name]) for name in inputs}
        return handler(**(arguments | copies | {tx_name: tx}))

    def sync_endpoint(**arguments: Any) -> Any:
        effects: Effects = arguments.pop(EFFECTS_PARAMETER)

        def attempt(tx: Transaction) -> Any:
            effects.discard()
            with _recording_refusals():
                return call(tx, arguments)

        result, is_committed = transactions.transact_once(client._store, _inbox_id(), attempt)
        if not is_committed:
            effects.discard()
        return result

    async def async_endpoint(**arguments: Any) -> Any:
        effects: Effects = arguments.pop(EFFECTS_PARAMETER)

        async def attempt(tx: AsyncTransaction) -> Any:
            effects.discard()
            with _recording_refusals():
                return await call(tx, arguments)

        store = async_client._store
        result, is_committed = await async_transactions.transact_once(store, _inbox_id(), attempt)
        if not is_committed:
            effects.discard()
        return result

    # This dependency is the last, so what the others have added is never discarded.
    parameters[EFFECTS_PARAMETER] = inspect.Parameter(
        EFFECTS_PARAMETER, inspect.Parameter.KEYWORD_ONLY, default=Depends(effects_of_request)
    )
    endpoint = wraps(handler)(async_endpoint if is_async else sync_endpoint)
    # FastAPI must not take the transaction for a part of the request.
    vars(endpoint)["__signature__"] = signature.replace(parameters=list(parameters.values()))
    return endpoint


def _inbox_id() -> str:
    request = served()
    if not request.inbox_id:
        # A saga would take a 4xx for a refusal, and nobody would notice the mistake.
        raise HTTPException(500 if request.saga_id else 400, MISSING_ID)
    return request.inbox_id


def _is_dependency(parameter: inspect.Parameter) -> bool:
    markers = [parameter.default, *get_args(parameter.annotation)]
    return any(isinstance(marker, Depends) for marker in markers)


def _copy(value: Any) -> Any:
    """Copies parsed input, so that an attempt does not see what an earlier one did to it."""
    if isinstance(value, list):
        return [_copy(item) for item in value]
    is_data = isinstance(value, (BaseModel, dict, set)) or is_dataclass(value)
    return deepcopy(value) if is_data else value


@contextmanager
def _recording_refusals() -> Iterator[None]:
    """A 4xx tells the caller that nothing was done, so it needs a receipt like `Rejected`."""
    try:
        yield
    except HTTPException as error:
        status, detail = error.status_code, error.detail
        invites_retry = "retry-after" in map(str.lower, error.headers or {})
        if not 400 <= status < 500 or status in TEMPORARY_STATUSES or invites_retry:
            raise
        raise Rejected(
            detail if isinstance(detail, str) else encode(detail).decode(), status
        ) from error
