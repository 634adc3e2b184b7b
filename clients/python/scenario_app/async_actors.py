"""The actor that `clients/scenarios` expects of every client library, and a route to its proxy."""

from dataclasses import dataclass
from typing import Any

from fastapi import FastAPI

from outrigger import AsyncActor, Rejected
from outrigger._tasks import sleep
from outrigger.fastapi import Outrigger

POLL_SECONDS = 0.05


@dataclass
class Balance:
    cents: int = 0


@dataclass
class Order:
    """Adds `cents`, and sets or cancels the reminder or timer `name`, which adds `later`."""

    cents: int = 0
    name: str = ""
    later: int = 0
    after: float = 0
    every: float = 0
    timer: bool = False
    # After all that, waits while the key `hold/ID` is set, and refuses with `status`.
    holds: bool = False
    status: int = 0


class Wallet(AsyncActor[Balance]):
    async def apply(self, order: Order) -> int:
        if order.later:
            start = self.start_timer if order.timer else self.remind
            start(order.name, self.add, order.later, after=order.after, every=order.every or None)
        elif order.name:
            self.cancel(order.name)
        cents = await self.add(order.cents)
        while order.holds and await self.client.state.get(f"hold/{self.id}"):
            await sleep(POLL_SECONDS)
        if order.status:
            raise Rejected("refused", order.status)
        return cents

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        await self.client.counters.add(f"runs/{self.id}", 1)
        if await self.client.state.get(f"broken/{self.id}"):
            raise RuntimeError("the wallet is broken")
        return self.state.cents

    async def balance(self) -> int:
        return self.state.cents


def add_actors(app: FastAPI, outrigger: Outrigger) -> None:
    outrigger.actor(Wallet)

    @app.post("/wallet")
    async def apply(body: dict[str, Any]) -> dict[str, Any]:
        wallet = outrigger.async_client.actor(Wallet, body["id"], idempotency_key=body.get("key"))
        try:
            return {"cents": await wallet.apply(Order(**body["order"]))}
        except Rejected as refusal:
            return {"rejected": refusal.message, "status": refusal.status}
