"""A worker whose workflow has children. With several stores, most of them are in another store than their parent."""

from outrigger import Context, Signal, Worker, step, workflow

approved = Signal[int]("approved")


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


Worker().run()
