"""An app whose worker runs inside the FastAPI adapter."""

from fastapi import FastAPI

from outrigger import Context, Retry, Signal, step, workflow
from outrigger.fastapi import Outrigger

leave = Signal("leave")


@step(retry=Retry(first_pause=60))
async def greet(name: str) -> str:
    return f"hello {name}"


@workflow
async def visit(ctx: Context, name: str) -> str:
    greeting = await ctx.step(greet, name)
    await ctx.wait(leave, timeout=3600)
    return await ctx.step(greet, greeting)


if __name__ == "__main__":
    Outrigger(FastAPI()).serve()
