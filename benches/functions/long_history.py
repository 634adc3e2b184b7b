"""Prints how much longer the last steps of a long workflow take than its first: long_history.py PORT"""

import asyncio
import sys
import time

from outrigger import AsyncClient, Context, Worker, step, workflow

STEPS = 10_000
COMPARED = 100

began: dict[int, float] = {}


@step
async def handle(number: int) -> str:
    began[number] = time.monotonic()
    return "x" * 500


@workflow
async def batch(ctx: Context, count: int) -> None:
    for number in range(count + 1):
        await ctx.step(handle, number)


async def main(port: str) -> None:
    endpoint = f"127.0.0.1:{port}"
    async with Worker(endpoint=endpoint), AsyncClient(endpoint) as client:
        # The short one warms both processes up, which would otherwise flatter the result.
        for count in (3 * COMPARED, STEPS):
            await (await client.workflows.start(batch, count)).result()
    print((began[STEPS] - began[STEPS - COMPARED]) / (began[COMPARED] - began[0]))


asyncio.run(main(sys.argv[1]))
