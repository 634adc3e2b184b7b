"""An actor with state, a reminder, a timer and a reentrant call, on FastAPI."""

import asyncio
import os
import threading
from datetime import timedelta

import uvicorn
from checks import check, eventually, finish
from dapr.actor import Actor, ActorId, ActorInterface, ActorProxy, Remindable, actormethod
from dapr.actor.runtime.config import ActorReentrancyConfig, ActorRuntimeConfig
from dapr.actor.runtime.runtime import ActorRuntime
from dapr.ext.fastapi import DaprActor
from fastapi import FastAPI

events = []


class Counting(ActorInterface):
    @actormethod(name="Add")
    async def add(self, amount): ...

    @actormethod(name="AddAgain")
    async def add_again(self, amount): ...

    @actormethod(name="Schedule")
    async def schedule(self): ...

    @actormethod(name="Fail")
    async def fail(self): ...


def counter(name):
    return ActorProxy.create("Counter", ActorId(name), Counting)


class Counter(Actor, Counting, Remindable):
    async def _on_deactivate(self):
        events.append(("deactivated", self.id.id))

    async def add(self, amount):
        count = await self._state_manager.get_or_add_state("count", 0) + amount
        await asyncio.sleep(0.01)
        await self._state_manager.set_state("count", count)
        return count

    async def add_again(self, amount):
        return await counter(self.id.id).Add(amount)

    async def schedule(self):
        await self.register_reminder("later", b"hello", timedelta(seconds=0.1), timedelta(0))
        await self.register_timer("tick", self.tick, {"n": 1}, timedelta(0), timedelta(seconds=0.1), timedelta(seconds=1))

    async def fail(self):
        raise ValueError("out of stock")

    async def tick(self, state):
        events.append(("timer", state))

    async def receive_reminder(self, name, state, due_time, period, ttl=None):
        events.append((name, state))


async def one_at_a_time():
    assert sorted(await asyncio.gather(*(counter("a-1").Add(1) for _ in range(10)))) == list(range(1, 11))


async def reentrant():
    assert await counter("b").AddAgain(1234567890123456789) == 1234567890123456789


async def scheduled():
    await counter("c").Schedule()
    eventually("the reminder and the timer", lambda: ("later", b"hello") in events and events.count(("timer", {"n": 1})) > 1)


async def failing():
    (error,) = await asyncio.gather(counter("d").Fail(), return_exceptions=True)
    assert "out of stock" in str(error), error


async def idle():
    eventually("the deactivation", lambda: ("deactivated", "a-1") in events)
    assert await counter("a-1").Add(1) == 11


ActorRuntime.set_actor_config(
    ActorRuntimeConfig(actor_idle_timeout=timedelta(seconds=2), reentrancy=ActorReentrancyConfig(enabled=True))
)
app = FastAPI()
asyncio.run(DaprActor(app).register_actor(Counter))
server = uvicorn.Server(uvicorn.Config(app, port=int(os.environ["APP_PORT"]), log_level="critical"))
threading.Thread(target=server.run, daemon=True).start()
for work in [one_at_a_time, reentrant, scheduled, failing, idle]:
    check(f"actor.{work.__name__}", lambda work=work: asyncio.run(work()))
finish()
