"""Runs a worker during the lifespan of a FastAPI app."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Any

from fastapi import FastAPI

from outrigger import Worker
from outrigger._workflows.definitions import registry


def add_worker(app: FastAPI, worker: Worker) -> None:
    own_lifespan = app.router.lifespan_context

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[Any]:
        # Inside the app's own, so that steps find what that opens.
        async with own_lifespan(app) as state, worker if registry else nullcontext():
            yield state

    app.router.lifespan_context = lifespan
