"""Starts and follows the sagas of the app."""

import json
import time
from http import HTTPStatus
from typing import Any

from outrigger import _wire
from outrigger._async.api import AsyncApi
from outrigger._errors import Conflict, OutriggerError, SagaFailed, TimedOut
from outrigger._models import SagaStatus
from outrigger._tasks import sleep
from outrigger._time import Duration, pauses, seconds
from outrigger._values import convert
from outrigger._writes import required

# An instance of a saga is a workflow of this component.
WORKFLOWS = "dapr"
WAIT_SECONDS = 60
TEST_HINT = "on a test runtime, start it and call finish to move the clock"


class AsyncSagas:
    """The sagas that have this app in their `scopes`."""

    def __init__(self, api: AsyncApi) -> None:
        self._api = api

    async def start(self, name: str, input: object = None, *, id: str | None = None) -> str:
        """Starts an instance, and returns its id.

        Starting an `id` again changes nothing, whatever the input. Raises `Conflict` if the `id`
        belongs to another saga.
        """
        query = {} if id is None else {"instanceID": required(id, "the id")}
        try:
            response = await self._api.send(_wire.start_saga(name), input, query=query)
        except OutriggerError as error:
            if id is None or error.status != HTTPStatus.CONFLICT:
                raise
            if (other := (await self.status(id)).name) != name:
                message = f"the id {id!r} belongs to an instance of {other}"
                raise Conflict(message, code=error.code, status=error.status) from None
            return id
        instance: _wire.SagaInstance = response.json()
        return instance["instanceID"]

    async def wait[T = Any](
        self, id: str, kind: type[T] | None = None, *, timeout: Duration = WAIT_SECONDS
    ) -> T:
        """Returns the output, or raises `SagaFailed`. After `TimedOut`, the saga runs on."""
        deadline, backoff = time.monotonic() + seconds(timeout), pauses()
        while (saga := await self.status(id)).status != "COMPLETED":
            if saga.status in ("FAILED", "TERMINATED"):
                raise SagaFailed(saga.reason or f"the saga {id!r} is {saga.status}")
            if (left := deadline - time.monotonic()) <= 0:
                raise TimedOut(f"the saga {id!r} is still {saga.status} ({TEST_HINT})")
            await sleep(min(next(backoff), left))
        return convert(saga.output, kind)

    async def run[T = Any](
        self,
        name: str,
        input: object = None,
        kind: type[T] | None = None,
        *,
        id: str | None = None,
        timeout: Duration = WAIT_SECONDS,
    ) -> T:
        """`start`, and then `wait`."""
        return await self.wait(await self.start(name, input, id=id), kind, timeout=timeout)

    async def status(self, id: str) -> SagaStatus:
        """The instance as it is now."""
        response = await self._api.send(_wire.get_workflow(WORKFLOWS, id))
        saga: _wire.WorkflowStatus = response.json()
        output = json.loads(saga["properties"].get("dapr.workflow.output") or "null")
        reason = saga["properties"].get("dapr.workflow.failure.error_message")
        return SagaStatus(id, saga["workflowName"], saga["runtimeStatus"], output, reason)

    async def signal(self, id: str, signal: str, data: object = None) -> None:
        """Sends a signal for which a step waits, or will wait. `data` is that step's output."""
        await self._api.send(_wire.raise_event_workflow(WORKFLOWS, id, signal), data)

    async def cancel(self, id: str) -> None:
        """Begins to compensate an instance that has not passed its pivot."""
        await self._api.send(_wire.cancel_saga(id))
