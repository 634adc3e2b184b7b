"""A worker and its load on Outrigger: steps.py PORT AT-ONCE SECONDS"""

import asyncio
import sys

from load import measure
from outrigger import AsyncClient, Context, Worker, step, workflow


@step
async def add(number: int) -> int:
    return number + 1


@workflow
async def steps(ctx: Context, number: int) -> int:
    for _ in range(3):
        number = await ctx.step(add, number)
    return number


async def main(port: int, at_once: int, seconds: int) -> None:
    endpoint = f"127.0.0.1:{port}"
    async with Worker(endpoint=endpoint), AsyncClient(endpoint) as client:

        async def run() -> int:
            return await (await client.workflows.start(steps, 1)).result()

        await measure(run, at_once, seconds)


asyncio.run(main(*map(int, sys.argv[1:])))
