"""Runs the turns of one actor class.

Each turn reads the state from the store, and gets a new instance. So memory can never be ahead of
the store after a failure, nor behind it after a move, even if several processes share a port.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any

from outrigger import _receipts
from outrigger._actor_class import Plan, methods_of, state_type_of
from outrigger._async.actor_storage import (
    RECEIPT_PREFIX,
    SCHEDULE_KEY,
    STATE_KEY,
    AsyncActorStorage,
    Firing,
    Registration,
)
from outrigger._async.actors import AsyncActor
from outrigger._async.client import AsyncClient
from outrigger._errors import OutriggerError, Rejected
from outrigger._receipts import Receipt
from outrigger._values import convert, encode, snapshot

# Stands for a missing key, since `None` is a state.
NOT_STORED = object()

log = logging.getLogger("outrigger")


class AsyncActorHost:
    def __init__(self, kind: type[AsyncActor[Any]], client: AsyncClient) -> None:
        self.kind = kind
        self.client = client
        self.methods = methods_of(kind)
        self.state_type = state_type_of(kind)
        # The latest turn of each actor that has one in progress.
        self.turns: dict[str, AsyncTurn] = {}
        # A state without defaults, or without a JSON form, is refused before the app starts.
        snapshot(self.state_type())

    async def call(
        self, id: str, method: str, arguments: list[Any], call_id: str | None
    ) -> Receipt:
        """Runs a method, unless the call `call_id` has been handled before."""
        with self._turn(id) as turn:
            key = call_id and RECEIPT_PREFIX + call_id
            receipt: Receipt | None = await turn.storage.get(key) if key else None
            if receipt is None:
                receipt = await turn.run(method, arguments)
                if key:
                    turn.writes[key] = receipt
                await turn.commit()
            return receipt

    async def fire(self, id: str, registration_id: str, firing: Firing) -> bool:
        """Runs a reminder or a timer, if it still counts. Returns whether it goes on."""
        with self._turn(id) as turn:
            schedule = await turn.schedule()
            name = firing["name"]
            if name not in schedule or schedule[name]["id"] != registration_id:
                return False
            # Arguments that no longer fit are a fault of a deployment, which a retry may outlast.
            self.methods[firing["method"]].arguments(firing["arguments"])
            receipt = await turn.run(firing["method"], firing["arguments"])
            if refusal := receipt.get("rejected"):
                log.warning("%r of the actor %r was rejected: %s", name, id, refusal["message"])
            if not firing["repeats"]:
                # In the same commit as the state, so that a duplicate is ignored.
                del schedule[name]
                turn.writes[SCHEDULE_KEY] = schedule
            await turn.commit()
            return firing["repeats"]

    def deactivate(self, id: str) -> None:
        self.turns.pop(id, None)

    @contextmanager
    def _turn(self, id: str) -> Iterator[AsyncTurn]:
        turn = self.turns[id] = AsyncTurn(self, id)
        try:
            yield turn
        finally:
            if self.turns.get(id) is turn:
                self.turns.pop(id, None)


class AsyncTurn:
    """Collects the effects of one call, and commits them together."""

    def __init__(self, host: AsyncActorHost, id: str) -> None:
        self.storage = AsyncActorStorage(host.client._api, host.kind.__name__, id)
        self.writes: dict[str, Any] = {}
        self._host = host
        self._id = id
        self._plans: dict[str, Plan | None] = {}
        self._schedule: dict[str, Registration] | None = None

    async def schedule(self) -> dict[str, Registration]:
        if self._schedule is None:
            self._schedule = await self.storage.get(SCHEDULE_KEY, {})
        return self._schedule

    async def run(self, name: str, given: list[Any]) -> Receipt:
        """Runs a method. A final refusal is an outcome without effects; other errors are raised."""
        host, method = self._host, self._host.methods[name]
        try:
            arguments = method.arguments(given)
        except (TypeError, ValueError) as error:
            raise Rejected(f"invalid argument: {error}", HTTPStatus.BAD_REQUEST) from error
        stored = await self.storage.get(STATE_KEY, NOT_STORED)
        state = host.state_type() if stored is NOT_STORED else convert(stored, host.state_type)
        before = encode(state)
        actor = host.kind(self._id, state, host.client)
        try:
            result = await method.function(actor, *arguments)
        except Rejected as refusal:
            if not refusal.is_final:
                raise
            return _receipts.of_refusal(refusal)
        if encode(actor.state) != before:
            after = snapshot(actor.state)
            # A state that cannot be read back would make every later call fail.
            convert(after, host.state_type)
            self.writes[STATE_KEY] = after
        self._plans = actor._plans
        return _receipts.of_result(result)

    async def commit(self) -> None:
        ended = []
        for name, plan in self._plans.items():
            schedule = self.writes[SCHEDULE_KEY] = await self.schedule()
            if name in schedule:
                ended.append(schedule.pop(name))
            if plan:
                schedule[name] = await self.storage.register(name, plan)
        if not self.writes:
            return
        # The runtime cannot tell the save of a turn that it has cut off from that of the next turn.
        if self._host.turns.get(self._id) is not self:
            raise OutriggerError("the turn was cut off, so its changes are not saved")
        await self.storage.save(self.writes)
        for registration in ended:
            await self.storage.unregister(registration)
