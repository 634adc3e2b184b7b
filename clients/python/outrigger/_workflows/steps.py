"""Runs the steps of a worker, and sends their heartbeats."""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from outrigger import _wire
from outrigger._async.client import AsyncClient
from outrigger._async.transactions import transact_step as transact_async_step
from outrigger._context import serving
from outrigger._errors import OutriggerError, Rejected, StepCancelled
from outrigger._sync.client import Client
from outrigger._sync.transactions import transact_step
from outrigger._time import seconds
from outrigger._workflows import payloads
from outrigger._workflows.attempt import RunningStep, running
from outrigger._workflows.definitions import AnyStep

# A step's heartbeats are sent this often, or several times within its `heartbeat_timeout`.
HEARTBEAT_SECONDS = 5.0
HEARTBEATS_PER_TIMEOUT = 4

log = logging.getLogger("outrigger")


class Steps:
    """Its methods run on the worker's event loop, apart from `send_heartbeats`."""

    def __init__(
        self,
        steps: Mapping[str, AnyStep],
        max_steps: int,
        clients: tuple[Client, AsyncClient],
        respond: Callable[[_wire.StepResult], None],
    ) -> None:
        self._steps = steps
        self._client, self._async_client = self._clients = clients
        self._respond = respond
        self._threads = ThreadPoolExecutor(max_steps, thread_name_prefix="outrigger-step")
        self._attempts: dict[tuple[str, int], RunningStep] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._heartbeat_seconds: dict[RunningStep, float] = {}
        self._next_heartbeats: dict[RunningStep, float] = {}

    def start(self, item: _wire.StepItem, max_bytes: int) -> None:
        # After a lost connection, the runtime asks again for the attempts that still run here.
        if attempt := self._attempts.get((item["key"], item["number"])):
            attempt._token = item["token"]
            attempt._is_cancelled = False
            return
        attempt = RunningStep(item, max_bytes, self._clients)
        self._attempts[item["key"], item["number"]] = attempt
        task = asyncio.create_task(self._run(item, attempt))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def finish(self) -> None:
        if self._tasks:
            log.warning("the worker stops after its %d running steps", len(self._tasks))
        while self._tasks:
            await asyncio.wait(self._tasks)
        self._threads.shutdown(wait=False)

    async def _run(self, item: _wire.StepItem, attempt: RunningStep) -> None:
        result: _wire.StepResult = {"token": ""}
        running.set(attempt)
        trace = item.get("traceparent")
        try:
            with serving({"traceparent": trace} if trace else {}):
                result["value"] = await self._attempt(item, attempt)
        except GeneratorExit:
            raise
        except BaseException as error:
            if not isinstance(error, (Rejected, StepCancelled, NotRegistered)):
                log.warning(
                    "the step %s of %s has failed", item["name"], item["instance"], exc_info=True
                )
            result["error"] = payloads.describe(error)
        finally:
            del self._attempts[item["key"], item["number"]]
            self._heartbeat_seconds.pop(attempt, None)
        # The next attempt goes on from here.
        if "error" in result and attempt._has_beaten:
            await asyncio.to_thread(self._send_heartbeat, attempt)
        self._respond(result | {"token": attempt._token})

    async def _attempt(self, item: _wire.StepItem, attempt: RunningStep) -> str:
        step = self._steps.get(item["name"])
        if step is None:
            raise NotRegistered(f"no step is called {item['name']}")
        interval = HEARTBEAT_SECONDS
        if step.options.heartbeat_timeout is not None:
            interval = min(
                interval, seconds(step.options.heartbeat_timeout) / HEARTBEATS_PER_TIMEOUT
            )
            response = await self._async_client._api.send(
                _wire.heartbeat_step(), _heartbeat(attempt)
            )
            attempt._progress = response.json().get("progress")
        self._heartbeat_seconds[attempt] = interval

        def arguments(tx: object = None) -> dict[str, Any]:
            # Read anew for each run of a transaction, which may have changed them.
            given = payloads.unpack(
                step.parameters, item.get("input"), f"the input of {step.title}"
            )
            return given | {step.transaction_parameter: tx} if step.transaction_parameter else given

        def dump(value: object) -> str:
            return payloads.dump(value, f"the result of {step.title}", attempt._max_bytes)

        async def run_async(tx: object = None) -> str:
            return dump(await step.function(**arguments(tx)))

        def run(tx: object = None) -> str:
            return dump(step.function(**arguments(tx)))

        def token() -> str:
            return attempt._token

        def transact() -> str:
            return transact_step(self._client._store, attempt.key, token, run)

        if step.is_async and step.transaction_parameter:
            return await transact_async_step(
                self._async_client._store, attempt.key, token, run_async
            )
        if step.is_async:
            return await run_async()
        work = transact if step.transaction_parameter else run
        return await asyncio.wrap_future(self._threads.submit(copy_context().run, work))

    def send_heartbeats(self) -> None:
        """Sends those that are due. It runs in a thread, so a busy event loop does not delay it."""
        now = time.monotonic()
        intervals = self._heartbeat_seconds.copy()
        self._next_heartbeats = {
            one: at for one, at in self._next_heartbeats.items() if one in intervals
        }
        for attempt, interval in intervals.items():
            if attempt._has_beaten and now >= self._next_heartbeats.get(attempt, now):
                self._next_heartbeats[attempt] = now + interval
                self._send_heartbeat(attempt)

    def _send_heartbeat(self, attempt: RunningStep) -> None:
        attempt._has_beaten = False
        heartbeat = _heartbeat(attempt)
        try:
            response = self._client._api.send(_wire.heartbeat_step(), heartbeat)
        except OutriggerError as error:
            log.warning("a heartbeat of a step of %s is lost: %s", attempt.workflow_id, error)
            attempt._has_beaten = True
            return
        if heartbeat["token"] == attempt._token:
            attempt._is_cancelled = response.json()["cancelled"]


class NotRegistered(Exception):
    """The runtime knows this name, and gives the step to another worker."""


def _heartbeat(attempt: RunningStep) -> _wire.HeartbeatStepBody:
    return {"token": attempt._token, "key": attempt.key, "progress": attempt._progress}
