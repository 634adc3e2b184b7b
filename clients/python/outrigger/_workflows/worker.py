"""The worker, which runs an app's workflows and steps."""

import asyncio
import math
import signal
import threading
from collections.abc import Callable
from typing import Any, Self

from outrigger import _wire
from outrigger._async.client import AsyncClient
from outrigger._sync.client import Client
from outrigger._time import Duration, seconds
from outrigger._workflows import builtins, guard
from outrigger._workflows.connection import Connection
from outrigger._workflows.definitions import AnyStep, Definition, Workflow, registry
from outrigger._workflows.steps import Steps
from outrigger._workflows.turns import Turns

LOOK_SECONDS = 1
HEARTBEAT_TICK_SECONDS = 0.05
# How long a worker that stops waits for its runtime to confirm that no more work comes.
DRAIN_SECONDS = 10


class Worker:
    """Runs workflows and steps. It connects by itself, and again whenever the runtime is back.

    Call `run`, or use `async with` in an app that has an event loop. Async steps run on that loop.

    Args:
        definitions: What it runs. By default, all that the imported modules declare.
        max_steps: How many steps it runs at once.
        cache_size: How many instances it keeps between their turns. Any other is replayed.
        options: Those of `Client`, for the transactions of steps.
    """

    def __init__(
        self, *definitions: Definition, max_steps: int = 100, cache_size: int = 2000, **options: Any
    ) -> None:
        self._definitions = definitions
        self._max_steps = max_steps
        self._cache_size = cache_size
        self._clients = (Client(**options), AsyncClient(**options))

    def run(self) -> None:
        """Works until SIGTERM or SIGINT. It then takes no more work, and finishes its steps."""
        asyncio.run(self._run())

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        stop = asyncio.Event()
        signals = (signal.SIGTERM, signal.SIGINT)
        for number in signals:
            loop.add_signal_handler(number, stop.set)
        async with self:
            await stop.wait()
            # A second signal ends the process at once.
            for number in signals:
                loop.remove_signal_handler(number)
                signal.signal(number, signal.SIG_DFL)

    async def __aenter__(self) -> Self:
        definitions = [*(self._definitions or registry.values()), builtins.call, builtins.publish]
        workflows = {one.name: one for one in definitions if isinstance(one, Workflow)}
        steps = {one.name: one for one in definitions if isinstance(one, AnyStep)}
        # A wrong annotation fails the start, and not the first instance.
        for definition in (*workflows.values(), *steps.values()):
            _ = definition.parameters
        guard.install()

        loop = asyncio.get_running_loop()

        def take(item: _wire.WorkerItem, max_bytes: int) -> None:
            if turn := item.get("turn"):
                self._turns.submit(turn, max_bytes)
            elif step := item.get("step"):
                loop.call_soon_threadsafe(self._steps.start, step, max_bytes)

        timeouts = {name: _timeouts_of(step) for name, step in steps.items()}
        options: _wire.ConnectWorkerBody = {"maxSteps": self._max_steps, "timeouts": timeouts}
        connection = self._connection = Connection(self._clients[0]._api, options, take)
        self._turns = Turns(
            workflows, self._cache_size, lambda turn: connection.respond("turns", turn)
        )
        self._steps = Steps(
            steps, self._max_steps, self._clients, lambda step: connection.respond("steps", step)
        )
        self._stopped = threading.Event()
        self._repeat(self._turns.look, LOOK_SECONDS)
        self._repeat(self._steps.send_heartbeats, HEARTBEAT_TICK_SECONDS)
        connection.start()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._connection.drain()
        await asyncio.to_thread(self._connection.drained.wait, DRAIN_SECONDS)
        await self._steps.finish()
        self._turns.close()
        self._stopped.set()
        await asyncio.to_thread(self._connection.close)
        self._clients[0].close()
        await self._clients[1].close()

    def _repeat(self, work: Callable[[], None], interval: float) -> None:
        def repeat() -> None:
            while not self._stopped.wait(interval):
                work()

        threading.Thread(target=repeat, name="outrigger-worker", daemon=True).start()


def _timeouts_of(step: AnyStep) -> _wire.StepTimeouts:
    def millis(duration: Duration | None) -> int | None:
        return None if duration is None else math.ceil(seconds(duration) * 1000)

    return {
        "totalMs": millis(step.options.timeout),
        "heartbeatMs": millis(step.options.heartbeat_timeout),
    }
