"""An actor that gets its callbacks over a gRPC stream."""

import asyncio
import os
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from checks import check, eventually, finish
from dapr.actor import Actor, ActorInterface, Remindable, actormethod
from dapr.actor.runtime.grpc_host import ActorGrpcHost

LIMIT = 4 << 20
reminders = []
waiting, released = threading.Event(), threading.Event()


class Counting(ActorInterface):
    @actormethod(name="Add")
    async def add(self, amount): ...

    @actormethod(name="Schedule")
    async def schedule(self): ...

    @actormethod(name="Wait")
    async def wait(self): ...

    @actormethod(name="Fill")
    async def fill(self, length): ...


class Counter(Actor, Counting, Remindable):
    async def add(self, amount):
        count = await self._state_manager.get_or_add_state("count", 0) + amount
        await self._state_manager.set_state("count", count)
        return count

    async def schedule(self):
        await self.register_reminder("later", b"hello", timedelta(0), timedelta(0))

    async def wait(self):
        waiting.set()
        return await asyncio.to_thread(released.wait, 30)

    async def fill(self, length):
        return "x" * length

    async def receive_reminder(self, name, state, due_time, period, ttl=None):
        reminders.append((name, state))


def call(actor, method, body=b""):
    url = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}/v1.0/actors/Counter/{actor}/method/{method}"
    try:
        return urllib.request.urlopen(urllib.request.Request(url, body), timeout=60).read()
    except urllib.error.HTTPError as error:
        return error.read()


def state():
    assert [call("a-1", "Add", b"2") for _ in range(2)] == [b"2", b"4"]


def reminder():
    call("b", "Schedule")
    eventually("the reminder", lambda: reminders == [("later", b"hello")])


def large_messages():
    """They fail their own calls, and not the turn of another actor."""
    with ThreadPoolExecutor() as pool:
        other = pool.submit(call, "c", "Wait")
        waiting.wait(30)
        result = call("d", "Fill", str(LIMIT).encode())
        argument = call("d", "Add", b"1".ljust(LIMIT - 8))
        released.set()
    assert b"the result of the actor has over" in result, result[:200]
    assert b"was not sent" in argument, argument
    assert other.result() == b"true", other.result()


async def main():
    host = ActorGrpcHost()
    await host.register_actor(Counter)
    await host.start()
    for work in [state, reminder, large_messages]:
        await asyncio.to_thread(check, f"stream.{work.__name__}", work)
    await host.close()


asyncio.run(main())
finish()
