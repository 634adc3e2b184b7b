"""The steps behind `ctx.call` and `ctx.publish`. All libraries have them, with the same inputs."""

from http import HTTPStatus
from typing import Any

from outrigger._async.transactions import AsyncTransaction
from outrigger._errors import TEMPORARY_STATUSES, CallFailed, Rejected
from outrigger._workflows.attempt import current_step
from outrigger._workflows.definitions import Step, StepOptions

# The other app may get the route with its next deploy.
RETRIED_STATUSES = TEMPORARY_STATUSES | {HTTPStatus.NOT_FOUND}


async def _call(app: str, method: str, path: str, body: Any) -> Any:
    step = current_step()
    try:
        return await step._async_client.call(
            app, path, body, method=method, idempotency_key=step.key
        )
    except CallFailed as error:
        status = error.status or HTTPStatus.INTERNAL_SERVER_ERROR
        # An error with a code is the runtime's, and no decision of the other app.
        is_refusal = status < HTTPStatus.INTERNAL_SERVER_ERROR and error.code is None
        if is_refusal and status not in RETRIED_STATUSES:
            raise Rejected(error.message) from None
        raise


async def _publish(topic: str, data: Any, key: str | None, tx: AsyncTransaction) -> None:
    tx.publish(topic, data, partition_key=key)


call: Step[str, str, str, Any, Any] = Step(_call, StepOptions(name="outrigger.call"))
publish: Step[str, Any, str | None, None] = Step(_publish, StepOptions(name="outrigger.publish"))
