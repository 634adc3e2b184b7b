"""What mypy infers and rejects in workflows. Nothing runs this: mypy reports an unused `ignore`."""

from datetime import timedelta
from typing import assert_type

from outrigger import (
    AsyncClient,
    AsyncTransaction,
    Client,
    Context,
    Query,
    Retry,
    Signal,
    Transaction,
    Update,
    step,
    workflow,
)

cancelled = Signal("cancelled")
paid = Signal[int]("paid")
total = Query[int]("total")
price = Query[str, float]("price")
rename = Update[str, bool]("rename")


@step
def charge(customer: str, cents: int) -> float:
    return cents / 100


@step(retry=Retry(attempts=2))
async def record(amount: float, tx: AsyncTransaction) -> str:
    return "recorded"


@step
def count(tx: Transaction) -> int:
    return 1


@workflow
async def subscription(ctx: Context, customer: str) -> int:
    while not await ctx.wait(cancelled, timeout=timedelta(days=30)):
        amount = assert_type(await ctx.step(charge, customer, 5, retry=Retry(attempts=5)), float)
        assert_type(await ctx.step(record, amount), str)
    return await ctx.step(count)


@workflow(name="other")
async def uses_everything(ctx: Context) -> None:
    await ctx.step(charge, "ada", "5")  # type: ignore[misc]
    await ctx.step(charge, "ada")  # type: ignore[misc]
    await ctx.step(subscription, "ada")  # type: ignore[arg-type]
    ctx.compensate(record, "5")  # type: ignore[misc]
    assert_type(await ctx.child(subscription, "ada"), int)
    await ctx.child(subscription, 5)  # type: ignore[misc]
    ctx.sleep(1)  # type: ignore[unused-coroutine]

    assert_type(await ctx.wait(paid), int)
    assert_type(await ctx.wait(paid, timeout=1), int | None)
    ctx.send("id", cancelled)
    ctx.send("id", paid, 5)
    ctx.send("id", paid)  # type: ignore[arg-type]
    ctx.send("id", paid, "5")  # type: ignore[misc]

    ctx.on(total)(lambda: 5)
    ctx.on(total)(lambda: "5")  # type: ignore[arg-type, return-value]

    @ctx.on(rename)
    async def right(name: str) -> bool:
        return True

    @ctx.on(rename)  # type: ignore[arg-type]
    async def wrong(name: int) -> bool:
        return True

    match await ctx.race(ctx.wait(paid), ctx.step(record, 1.0), ctx.sleep(1)):
        case (0, cents):
            assert_type(cents, int)
        case (1, receipt):
            assert_type(receipt, str)
    first = await ctx.race(ctx.wait(paid), ctx.step(record, 1.0))
    if first[0] == 1:
        assert_type(first[1], str)


def from_outside(client: Client) -> None:
    handle = client.workflows.start(subscription, "ada")
    client.workflows.start(subscription, 5)  # type: ignore[misc]
    assert_type(handle.result(), int)
    handle.signal(paid, 5)
    handle.signal(paid, "5")  # type: ignore[misc]
    assert_type(handle.query(total), int)
    assert_type(handle.query(price, "tea"), float)
    handle.query(price, 5)  # type: ignore[misc]
    assert_type(handle.update(rename, "bea"), bool)
    handle.update(rename, 5)  # type: ignore[misc]


async def from_a_task(client: AsyncClient) -> None:
    handle = await client.workflows.start(subscription, "ada")
    assert_type(await handle.result(), int)
