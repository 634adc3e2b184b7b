"""Runs workflows in a closed loop, and prints the rate and the median in milliseconds."""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable

RESULT = 4


async def measure(run: Callable[[], Awaitable[int]], at_once: int, seconds: float) -> None:
    took: list[float] = []

    async def load(until: float) -> None:
        while (begun := time.monotonic()) < until:
            if (result := await run()) != RESULT:
                raise ValueError(f"a workflow has returned {result}")
            took.append(time.monotonic() - begun)

    await run()
    start = time.monotonic()
    await asyncio.gather(*(load(start + seconds) for _ in range(at_once)))
    print(len(took) / (time.monotonic() - start), statistics.median(took) * 1000)
