"""An app whose step calls one of its actors after the runtime has begun to shut down."""

import os
import time
import urllib.error
import urllib.request
from dataclasses import dataclass

from fastapi import FastAPI
from outrigger import Actor, Context, step, workflow
from outrigger.fastapi import Outrigger

HEALTH = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}/v1.0/healthz"
# Long enough for the runtime to give up its actors.
HANDOVER_SECONDS = 2

outrigger = Outrigger(FastAPI())


@dataclass
class Visits:
    count: int = 0


@outrigger.actor
class Guest(Actor[Visits]):
    def enter(self) -> int:
        self.state.count += 1
        return self.state.count


def is_ready() -> bool:
    try:
        urllib.request.urlopen(HEALTH, timeout=10).close()
    except urllib.error.HTTPError:
        return False
    return True


@step
def enter_twice(name: str) -> None:
    guest = outrigger.client.actor(Guest, name)
    guest.enter()
    print("the step has begun", flush=True)
    while is_ready():
        time.sleep(0.05)
    time.sleep(HANDOVER_SECONDS)
    print(f"the step has counted {guest.enter()} visits", flush=True)


@workflow
async def visit(ctx: Context, name: str) -> None:
    await ctx.step(enter_twice, name)


outrigger.serve()
