"""Starts the workflows of an app, and talks to their instances."""

import json
import math
import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, cast, overload

from outrigger import _wire
from outrigger._async.api import AsyncApi
from outrigger._errors import Conflict, OutriggerError, Rejected, TimedOut, WorkflowFailed
from outrigger._http import Encoded, Route
from outrigger._models import WorkflowStatus
from outrigger._time import Duration, seconds
from outrigger._workflows import payloads
from outrigger._workflows.definitions import Definition, Query, Request, Signal, Update, Workflow
from outrigger._writes import required

COMPONENT = "dapr"
# A longer wait is made of several requests.
POLL_SECONDS = 30


def _input(what: Definition | Request, arguments: tuple[Any, ...]) -> str:
    input = payloads.pack(what.parameters, arguments, what.title)
    return payloads.dump(input, f"the input of {what.title}")


class AsyncWorkflowHandle[R]:
    """An instance of a workflow whose result is an `R`."""

    def __init__(self, api: AsyncApi, workflow: Definition, id: str, is_new: bool) -> None:
        self.id = id
        self.is_new = is_new
        """Whether it was `start` that has made the instance just now."""
        self._api = api
        self._workflow = workflow
        self._app = {"appID": workflow.app}

    async def result(self, *, timeout: Duration | None = None) -> R:
        """Waits for the end. Raises the workflow's `Rejected`, or `WorkflowFailed`.

        After `TimedOut`, the instance runs on.
        """
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout)
        route = _wire.get_workflow_result(COMPONENT, self.id)
        while (left := deadline - time.monotonic()) > 0:
            try:
                response = await self._api.send(
                    route, query=self._app, timeout=min(left, POLL_SECONDS)
                )
            except TimedOut:
                if left > POLL_SECONDS:
                    raise
                break
            if response.status != HTTPStatus.NO_CONTENT:
                return self._outcome(response.json())
        raise TimedOut(f"the workflow {self.id!r} has not ended yet")

    def _outcome(self, end: _wire.WorkflowResult) -> R:
        if end["rejected"]:
            raise Rejected(end.get("error") or "")
        if end["runtimeStatus"] != "COMPLETED":
            reason = end.get("error") or end.get("output") or "no reason was given"
            raise WorkflowFailed(f"the workflow {self.id!r} is {end['runtimeStatus']}: {reason}")
        what = f"the result of {self._workflow.title}"
        return cast(R, payloads.load(end.get("output"), self._workflow.result_type, what))

    @overload
    async def signal(self, signal: Signal, *, id: str | None = None) -> None: ...
    @overload
    async def signal[V](self, signal: Signal[V], data: V, *, id: str | None = None) -> None: ...
    async def signal(self, signal: Signal[Any], data: Any = None, *, id: str | None = None) -> None:
        """Sends a signal, and returns once it is stored. Raises `WorkflowEnded` if it is too late.

        With an `id`, the signal is taken once, however often you send it.
        """
        body = Encoded(payloads.dump(data, f"the data of {signal.title}").encode())
        route = _wire.signal_workflow(COMPONENT, self.id, signal.name)
        await self._api.send(route, body, query=self._app | {"requestID": id})

    async def query[*Arguments, V](self, query: Query[*Arguments, V], *arguments: *Arguments) -> V:
        """Asks the instance, which may have ended."""
        route = _wire.query_workflow(COMPONENT, self.id, query.name)
        return cast(V, await self._ask(route, query, arguments, None, None))

    async def update[*Arguments, V](
        self,
        update: Update[*Arguments, V],
        *arguments: *Arguments,
        id: str | None = None,
        timeout: Duration | None = None,
    ) -> V:
        """Returns the handler's answer once it is stored. Raises its `Rejected`, or `WorkflowEnded`.

        After any other error, the update may still happen. Repeat it with the same `id`: it is
        then applied once, and you get its answer.
        """
        route = _wire.update_workflow(COMPONENT, self.id, update.name)
        return cast(V, await self._ask(route, update, arguments, id, timeout))

    async def _ask(
        self,
        route: Route,
        request: Request,
        arguments: tuple[Any, ...],
        id: str | None,
        timeout: Duration | None,
    ) -> Any:
        response = await self._api.send(
            route,
            Encoded(_input(request, arguments).encode()),
            query=self._app | {"requestID": id},
            timeout=None if timeout is None else seconds(timeout),
        )
        what = f"the answer to {request.title}"
        return payloads.load(response.content.decode(), request.result_type, what)

    async def cancel(self) -> None:
        """Asks the instance to undo its work and to end. It does not wait for that."""
        await self._api.send(_wire.cancel_workflow(COMPONENT, self.id), query=self._app)

    async def terminate(self) -> None:
        """Ends the instance and its children at once. No more of their code runs."""
        await self._api.send(_wire.terminate_workflow(COMPONENT, self.id), query=self._app)

    async def status(self) -> WorkflowStatus:
        """The instance as it is now."""
        route = _wire.get_workflow(COMPONENT, self.id)
        found: _wire.WorkflowStatus = (await self._api.send(route, query=self._app)).json()
        properties = found["properties"]
        return WorkflowStatus(
            self.id,
            found["workflowName"],
            found["runtimeStatus"],
            payloads.parse(properties.get("dapr.workflow.custom_status")),
            properties.get("dapr.workflow.failure.error_message"),
        )


class AsyncWorkflows:
    """The workflows of this app, and those that are declared with another `app`."""

    def __init__(self, api: AsyncApi) -> None:
        self._api = api

    async def start[*Arguments, R](
        self,
        workflow: Workflow[*Arguments, R],
        *arguments: *Arguments,
        id: str | None = None,
        tags: Mapping[str, str] | None = None,
        reuse_id: bool = False,
    ) -> AsyncWorkflowHandle[R]:
        """Starts an instance, and returns once it is stored.

        If an instance has the `id`, you get that one, whatever its input, so a retry is safe.
        With `reuse_id`, an instance that has ended is replaced instead.
        """
        query = _start_query(workflow, id, tags) | {"reuseId": json.dumps(reuse_id)}
        body = Encoded(_input(workflow, arguments).encode())
        try:
            response = await self._api.send(
                _wire.start_workflow(COMPONENT, workflow.name), body, query=query
            )
        except OutriggerError as error:
            if id is None or error.status != HTTPStatus.CONFLICT:
                raise
            existing = self.get(workflow, id)
            if (other := (await existing.status()).name) != workflow.name:
                message = f"the id {id!r} belongs to an instance of {other}"
                raise Conflict(message, code=error.code, status=error.status) from None
            return existing
        return AsyncWorkflowHandle(self._api, workflow, response.json()["instanceID"], True)

    async def signal_with_start[V, *Arguments, R](
        self,
        signal: Signal[V],
        data: V,
        workflow: Workflow[*Arguments, R],
        *arguments: *Arguments,
        id: str,
    ) -> AsyncWorkflowHandle[R]:
        """Sends a signal to the instance `id`, and starts that if it is absent or has ended."""
        input = payloads.pack(workflow.parameters, arguments, workflow.title)
        body = payloads.dump({"event": signal.name, "data": data, "input": input}, signal.title)
        route = _wire.signal_with_start_workflow(COMPONENT, workflow.name)
        await self._api.send(route, Encoded(body.encode()), query=_start_query(workflow, id, None))
        return self.get(workflow, id)

    def get[*Arguments, R](
        self, workflow: Workflow[*Arguments, R], id: str
    ) -> AsyncWorkflowHandle[R]:
        """The instance `id`. This makes no request."""
        return AsyncWorkflowHandle(self._api, workflow, required(id, "the id"), False)


def _start_query(
    workflow: Definition, id: str | None, tags: Mapping[str, str] | None
) -> dict[str, str | None]:
    query = {"appID": workflow.app, "instanceID": None if id is None else required(id, "the id")}
    return query | {f"tag.{name}": value for name, value in (tags or {}).items()}
