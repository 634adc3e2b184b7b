"""The workflows of the scenarios in `clients/scenarios`. The other languages have the same.

Each step writes a line to the file `NOTES`, so that a test can count executions.
`VERSION` chooses the code of the workflow `changing`.
"""

import asyncio
import os
import time
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

from outrigger import (
    AsyncClient,
    AsyncTransaction,
    Context,
    InvalidValue,
    Query,
    Rejected,
    Retry,
    Signal,
    StepCancelled,
    StepFailed,
    Transaction,
    Update,
    Worker,
    WorkflowEnded,
    WorkflowFailed,
    current_step,
    step,
    workflow,
)

NOTES = Path(os.environ["NOTES"])
VERSION = os.environ.get("VERSION", "first")
TICK_SECONDS = 0.02
CART_ROUNDS = 3

go = Signal("go")
item = Signal[str]("item")
items = Query[list[str]]("items")
deposit = Update[int, int]("deposit")


def note(line: str) -> None:
    with NOTES.open("a") as notes:
        notes.write(f"{current_step().workflow_id} {line}\n")


def is_noted(line: str) -> bool:
    """A test steers a step by writing such a line."""
    return f"{current_step().workflow_id} {line}\n" in NOTES.read_text()


@step
async def echo(value: Any) -> Any:
    return value


@step
def mark(what: str) -> str:
    note(what)
    if is_noted(f"refuse {what}"):
        raise Rejected(f"no {what}")
    while is_noted(f"hold {what}") and not is_noted(f"release {what}"):
        time.sleep(TICK_SECONDS)
    return what


@step(retry=Retry(attempts=3, first_pause=timedelta(minutes=1)))
def flaky() -> str:
    note(f"flaky {current_step().key}")
    if not is_noted("repaired"):
        raise ConnectionError("the mail server is down")
    return "sent"


@dataclass
class Credit:
    account: str
    cents: int


@step(retry=Retry(attempts=100, first_pause=0.1, longest_pause=1))
def credit(credit: Credit, tx: Transaction) -> int:
    balance = (tx.get(credit.account, int) or 0) + credit.cents
    tx.put(credit.account, balance)
    tx.publish("credited", credit)
    return balance


@step(timeout=0.3, retry=Retry(attempts=1))
async def late_credit(account: str, tx: AsyncTransaction) -> None:
    tx.put(account, 1)
    while not is_noted("release late"):
        await asyncio.sleep(TICK_SECONDS)
    note("committing")


@step(heartbeat_timeout=1, retry=Retry(attempts=2, first_pause=0))
def copy() -> int:
    """Counts to 3, and then hangs unless it has gone on from an earlier attempt."""
    attempt = current_step()
    resumed_at = attempt.progress(int)
    note(f"copy from {resumed_at or 0}")
    if resumed_at:
        return resumed_at
    try:
        while not is_noted("hang"):
            attempt.heartbeat(3)
            time.sleep(TICK_SECONDS)
    except StepCancelled:
        note("copy cancelled")
        raise
    while not is_noted("copy from 3"):
        time.sleep(TICK_SECONDS)
    return -1


@step
def huge() -> str:
    note("huge")
    return "x" * 5_000_000


@workflow
async def sequence(ctx: Context, count: int) -> int:
    total = 0
    for number in range(count):
        total += await ctx.step(echo, number)
    return total


@workflow
async def passing(ctx: Context, value: Any) -> Any:
    return await ctx.step(echo, value)


@workflow
async def timed(ctx: Context) -> dict[str, Any]:
    """What the context gives must be the same in a replay, since it is the input of a step."""
    began = ctx.now()
    await ctx.step(echo, [began.timestamp(), str(ctx.uuid()), ctx.random.random()])
    await ctx.sleep(timedelta(days=30))
    is_signalled = await ctx.wait(go, timeout=timedelta(days=1))
    return {"days": (ctx.now() - began).days, "signalled": bool(is_signalled)}


@workflow
async def mailing(ctx: Context) -> str:
    ctx.compensate(mark, "undo")
    await ctx.step(mark, "before")
    return await ctx.step(flaky)


@workflow
async def paying(ctx: Context, payment: Credit) -> int:
    return await ctx.step(credit, payment)


@workflow
async def giving_up(ctx: Context) -> str:
    try:
        await ctx.step(late_credit, ctx.id)
    except StepFailed as failure:
        return failure.cause
    return "done"


@workflow
async def trip(ctx: Context) -> str:
    try:
        for part in ("hotel", "flight", "car"):
            await ctx.step(mark, part)
            ctx.compensate(mark, f"undo {part}")
        await ctx.wait(go)
        return "travelled"
    finally:
        await ctx.step(mark, "cleanup")


@workflow
async def family(ctx: Context) -> list[str]:
    ctx.compensate(mark, "undo family")
    children = [ctx.child(trip, id=f"{ctx.id}-{name}") for name in "ab"]
    await ctx.wait(go)
    for name in "ab":
        ctx.send(f"{ctx.id}-{name}", go)
    return await asyncio.gather(*children)


@workflow
async def branches(ctx: Context) -> None:
    async def book(part: str) -> None:
        await ctx.step(mark, part)
        ctx.compensate(mark, f"undo {part}")
        await ctx.step(mark, f"after {part}")

    await asyncio.gather(book("hotel"), book("car"))


@workflow
async def racing(ctx: Context) -> list[Any]:
    first = await ctx.race(ctx.wait(item), ctx.wait(go), ctx.sleep(timedelta(hours=1)))
    await ctx.step(mark, "raced")
    return [first[0], await ctx.wait(item, timeout=timedelta(hours=1))]


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)
    balance: int = 0


@workflow
async def cart(ctx: Context, state: Cart) -> Cart:
    """Takes items until one is `close`, and continues as new after every few."""
    ctx.on(items)(lambda: state.items)

    @ctx.on(deposit)
    async def _(cents: int) -> int:
        if cents <= 0:
            raise Rejected("the amount must be positive")
        state.balance = await ctx.step(credit, Credit(ctx.id, cents))
        return state.balance

    for _round in range(CART_ROUNDS):
        name = await ctx.wait(item)
        if name == "close":
            return state
        state.items.append(name)
        ctx.set_status(len(state.items))
    await ctx.updates_done()
    ctx.continue_as_new(cart, state)


@workflow
async def copying(ctx: Context) -> int:
    return await ctx.step(copy)


@workflow
async def oversized(ctx: Context) -> list[str]:
    errors = []
    for value in ("x" * 5_000_000, float("nan")):
        try:
            await ctx.step(echo, value)
        except InvalidValue:
            errors.append("InvalidValue")
    try:
        await ctx.step(huge)
    except StepFailed as failure:
        errors.append(failure.cause)
    return errors


@workflow
async def calling(ctx: Context) -> Any:
    receipt = await ctx.call("bank", "/charge", {"cents": 5})
    await ctx.publish("credited", {"account": ctx.id})
    return receipt


@workflow
async def changing(ctx: Context) -> str:
    order: dict[str, Any] = {"cents": 6 if VERSION == "other-input" else 5}
    if VERSION == "added-field":
        order["currency"] = "EUR"
    if VERSION == "added-step" or (VERSION == "patched" and ctx.patched("greeting")):
        await ctx.step(mark, "greeting")
    if VERSION != "early-return":
        await ctx.step(echo, order)
        await ctx.wait(go)
    if VERSION == "bug":
        raise KeyError("oops")
    return VERSION


@step(retry=Retry(attempts=1))
async def tour() -> list[Any]:
    """Uses each method of the client, and returns what they have returned."""
    id = f"{current_step().workflow_id}-cart"
    async with AsyncClient() as client:
        handle = await client.workflows.start(cart, Cart(), id=id)
        again = await client.workflows.start(cart, Cart(["ignored"]), id=id)
        for _ in range(2):
            await handle.signal(item, "tea", id="once")
        await client.workflows.signal_with_start(item, "milk", cart, Cart(), id=id)
        seen: list[Any] = [handle.is_new, again.is_new, await handle.query(items)]
        seen += [await handle.update(deposit, 5, id="once") for _ in range(2)]
        try:
            await handle.update(deposit, -1)
        except Rejected as refusal:
            seen.append(refusal.message)
        status = await handle.status()
        seen += [status.status, status.custom_status]
        await handle.signal(item, "close")
        seen.append((await client.workflows.get(cart, id).result()).balance)
        try:
            await handle.signal(item, "late")
        except WorkflowEnded:
            seen.append("ended")

        cancelled = await client.workflows.start(racing)
        await cancelled.cancel()
        terminated = await client.workflows.start(racing)
        await terminated.terminate()
        for ended in (cancelled, terminated):
            try:
                await ended.result()
            except WorkflowFailed as error:
                seen.append(type(error).__name__)
    return seen


@workflow
async def touring(ctx: Context) -> list[Any]:
    return await ctx.step(tour)


if __name__ == "__main__":
    Worker(cache_size=int(os.environ.get("CACHE_SIZE", "2000"))).run()
