"""A worker whose workflows have children. With several stores, most of them are in another store than their parent."""

from outrigger import Context, Signal, Worker, step, workflow

approved = Signal[int]("approved")
joined = Signal[str]("joined")
served = Signal[int]("served")
returned = Signal[str]("returned")

ROUNDS = 3


@step
def double(number: int) -> int:
    return 2 * number


@workflow
async def part(ctx: Context, number: int) -> int:
    return await ctx.step(double, number)


@workflow
async def order(ctx: Context, number: int) -> int:
    before = await ctx.child(part, number)
    return before + await ctx.child(part, await ctx.wait(approved))


@step
def win(text: str) -> str:
    return f"{text} won"


@workflow
async def player(ctx: Context, parent: str, text: str) -> str:
    ctx.send(parent, joined, ctx.id)
    for _ in range(ROUNDS):
        ctx.send(parent, returned, f"{text} {await ctx.wait(served)}")
    return await ctx.step(win, text)


@workflow
async def rally(ctx: Context, text: str) -> list[str]:
    """Exchanges events with a child. A lost one stops it, and a doubled one shows in its result."""
    child = ctx.child(player, ctx.id, text)
    child_id = await ctx.wait(joined)
    heard = []
    for number in range(ROUNDS):
        ctx.send(child_id, served, number)
        heard.append(await ctx.wait(returned))
    return [child_id, ", ".join([*heard, await child])]


Worker().run()
