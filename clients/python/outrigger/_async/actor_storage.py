"""The keys, reminders and timers of one actor. All client libraries store them in the same form.

The runtime cannot commit a reminder together with state. So each reminder or timer gets a unique
id and is registered first. Then the key `schedule`, which lists the ids that count, is saved with
the state. A call for any other id is ignored, so a failed turn neither adds nor loses a reminder.
"""

from contextlib import suppress
from typing import Any, TypedDict
from uuid import uuid4

from outrigger import _wire
from outrigger._actor_class import Plan
from outrigger._async.api import AsyncApi
from outrigger._errors import OutriggerError
from outrigger._time import with_unit

STATE_KEY = "state"
SCHEDULE_KEY = "schedule"
RECEIPT_PREFIX = "receipt:"
# As long as the runtime remembers the id of a transaction.
RECEIPT_SECONDS = 7 * 24 * 60 * 60
# Without a policy, the runtime gives a reminder up after three retries.
REMINDER_RETRY_INTERVAL = "10s"


class Registration(TypedDict):
    """An entry of the schedule. `id` is the name that the runtime knows."""

    id: str
    isTimer: bool


class Firing(TypedDict):
    """The data of a reminder or a timer."""

    name: str
    method: str
    arguments: list[Any]
    repeats: bool


class AsyncActorStorage:
    def __init__(self, api: AsyncApi, actor_type: str, id: str) -> None:
        self._api = api
        self._actor = (actor_type, id)

    async def get(self, key: str, default: Any = None) -> Any:
        response = await self._api.send(_wire.get_actor_state(*self._actor, key))
        return response.json() if response.content else default

    async def save(self, values: dict[str, Any]) -> None:
        """Writes all of `values`, or none."""
        operations: list[_wire.ExecuteActorStateTransactionItem] = []
        for key, value in values.items():
            is_receipt = key.startswith(RECEIPT_PREFIX)
            metadata = {"ttlInSeconds": str(RECEIPT_SECONDS)} if is_receipt else {}
            operations.append(
                {
                    "operation": "upsert",
                    "request": {"key": key, "value": value, "metadata": metadata},
                }
            )
        await self._api.send(_wire.execute_actor_state_transaction(*self._actor), operations)

    async def register(self, name: str, plan: Plan) -> Registration:
        id = f"{plan.method}-{uuid4().hex}"
        repeats = plan.every is not None
        body: _wire.RegisterActorReminderBody = {
            "dueTime": with_unit(plan.after),
            "data": Firing(
                name=name, method=plan.method, arguments=plan.arguments, repeats=repeats
            ),
        }
        if plan.every is not None:
            body["period"] = with_unit(plan.every)
        if not plan.is_timer:
            body["failurePolicy"] = {"constant": {"interval": REMINDER_RETRY_INTERVAL}}
        route = _wire.register_actor_timer if plan.is_timer else _wire.register_actor_reminder
        await self._api.send(route(*self._actor, id), body)
        return {"id": id, "isTimer": plan.is_timer}

    async def unregister(self, ended: Registration) -> None:
        route = (
            _wire.unregister_actor_timer if ended["isTimer"] else _wire.unregister_actor_reminder
        )
        # This only tidies up: the schedule no longer lists the id, so its next call ends it.
        with suppress(OutriggerError):
            await self._api.send(route(*self._actor, ended["id"]))
