"""Seats as actors: twenty buyers ask for one at the same moment."""

import asyncio
import os
import threading
from datetime import timedelta

import uvicorn
from dapr.actor import Actor, ActorId, ActorInterface, ActorProxy, Remindable, actormethod
from dapr.ext.fastapi import DaprActor
from fastapi import FastAPI

freed = threading.Event()


class Holding(ActorInterface):
    @actormethod(name="Hold")
    async def hold(self, buyer: str) -> bool:
        raise NotImplementedError


class Seat(Actor, Holding, Remindable):
    async def hold(self, buyer: str) -> bool:
        if await self._state_manager.contains_state("buyer"):
            return False
        await self.register_reminder("unpaid", b"", timedelta(seconds=2))
        await self._state_manager.set_state("buyer", buyer)
        return True

    async def receive_reminder(
        self, name: str, state: bytes, due_time: timedelta, period: timedelta, ttl: timedelta | None = None
    ) -> None:
        await self._state_manager.try_remove_state("buyer")
        freed.set()


async def rush(seat: ActorProxy) -> None:
    answers = await asyncio.gather(*(seat.Hold(f"buyer-{number}") for number in range(20)))
    print(f"of {len(answers)} buyers, {sum(answers)} got the seat", flush=True)


async def main() -> None:
    app = FastAPI()
    await DaprActor(app).register_actor(Seat)
    server = uvicorn.Server(uvicorn.Config(app, port=int(os.environ["APP_PORT"]), log_level="error"))
    threading.Thread(target=server.run, daemon=True).start()

    seat = ActorProxy.create("Seat", ActorId.create_random_id(), Holding)
    await rush(seat)
    await asyncio.to_thread(freed.wait)
    print("nobody has paid, so the seat is free again", flush=True)
    await rush(seat)


asyncio.run(main())
