"""One app with workers of both libraries, which checks itself and exits. `SECRET` is its data."""

import asyncio
import os
import threading
import time
from collections.abc import Callable

import dapr.ext.workflow as wf
import outrigger
from outrigger import AsyncClient, Context, OutriggerError, Transaction, Update, Worker

SECRET = os.environ["SECRET"]
APP = "shop"
WAIT_SECONDS = 60

sdk = wf.WorkflowRuntime()
loser_has_begun = threading.Event()
race_is_over = threading.Event()
loser_has_returned = threading.Event()
give_up = outrigger.Signal("give_up")
record = Update[str, str]("record")


@sdk.activity(name="shout")
def shout_with_sdk(ctx, text):
    return text.upper()


@sdk.workflow(name="old")
def old_with_sdk(ctx, text):
    saved = yield ctx.call_activity("save", input=text)
    return (yield ctx.call_child_workflow("reverse", input=saved))


@sdk.workflow(name="waiter")
def waiter_with_sdk(ctx):
    yield ctx.wait_for_external_event("never")


@outrigger.step(app=APP)
def shout(text: str) -> str: ...


@outrigger.workflow(app=APP)
async def old(ctx: Context, text: str) -> str: ...


@outrigger.workflow(app=APP)
async def waiter(ctx: Context) -> None: ...


@outrigger.step
def save(text: str, tx: Transaction) -> str:
    tx.put("saves", (tx.get("saves") or 0) + 1)
    return text


@outrigger.step
def debit(tx: Transaction) -> None:
    loser_has_begun.set()
    race_is_over.wait()
    tx.put("debited", True)
    loser_has_returned.set()


@outrigger.workflow
async def reverse(ctx: Context, text: str) -> str:
    return text[::-1]


@outrigger.workflow
async def new(ctx: Context, text: str) -> str:
    return await ctx.child(old, await ctx.step(shout, text))


@outrigger.workflow
async def parent(ctx: Context) -> None:
    ctx.on(record)(lambda text: ctx.step(save, text))
    await ctx.child(waiter, id="waiter")


@outrigger.workflow
async def impatient(ctx: Context) -> int:
    winner, _ = await ctx.race(ctx.step(debit), ctx.wait(give_up))
    return winner


@outrigger.workflow
async def buggy(ctx: Context) -> None:
    await ctx.step(save, "before the bug")
    raise ValueError("the total is negative")


async def until(condition: Callable) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not await condition():
        assert time.monotonic() < deadline, condition
        await asyncio.sleep(0.05)


async def fails(request, code: str | None) -> None:
    try:
        await request
    except OutriggerError as error:
        assert error.code == code, error
    else:
        raise AssertionError(f"no error {code}")


async def main(client: AsyncClient) -> None:
    workflows = client.workflows

    async def both_are_connected() -> bool:
        metadata = await client._api.send(outrigger._wire.get_metadata())
        return metadata.json().get("workflows", {}).get("connectedWorkers") == 2

    await until(both_are_connected)
    mixed = await workflows.start(new, SECRET)
    assert await mixed.result(timeout=WAIT_SECONDS) == SECRET.upper()[::-1]

    family = await workflows.start(parent)
    assert await family.update(record, SECRET, id="one") == SECRET
    assert await client.state.get("saves") == 2
    child = workflows.get(waiter, "waiter")

    async def child_waits() -> bool:
        return (await child.status()).status == "RUNNING"

    await until(child_waits)
    await fails(child.cancel(), "ERR_WORKFLOW_NOT_SUPPORTED")
    await family.cancel()
    await fails(family.result(timeout=WAIT_SECONDS), None)
    assert [(await one.status()).status for one in (family, child)] == ["TERMINATED"] * 2

    race = await workflows.start(impatient)
    assert await asyncio.to_thread(loser_has_begun.wait, WAIT_SECONDS)
    await race.signal(give_up)
    assert await race.result(timeout=WAIT_SECONDS) == 1
    race_is_over.set()

    # The SDK's worker is asked too, and lacks the workflow. That must not hide the error.
    paused = await workflows.start(buggy)

    async def is_paused() -> bool:
        return (await paused.status()).status == "STALLED"

    await until(is_paused)
    status = await paused.status()
    assert "the total is negative" in (status.error or ""), status


async def run() -> None:
    async with AsyncClient() as client:
        async with Worker():
            await main(client)
        # The worker has finished its steps.
        assert loser_has_returned.is_set()
        assert await client.state.get("debited") is None


sdk.start()
try:
    asyncio.run(run())
finally:
    race_is_over.set()
    sdk.shutdown()
