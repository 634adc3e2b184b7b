"""A worker and its load on Temporal: temporal_steps.py PORT AT-ONCE SECONDS"""

import asyncio
import sys
from datetime import timedelta
from uuid import uuid4

from load import measure
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "steps"


@activity.defn
async def add(number: int) -> int:
    return number + 1


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, number: int) -> int:
        for _ in range(3):
            number = await workflow.execute_activity(
                add, number, start_to_close_timeout=timedelta(minutes=1)
            )
        return number


async def main(port: int, at_once: int, seconds: int) -> None:
    client = await Client.connect(f"127.0.0.1:{port}")

    async def run() -> int:
        return await client.execute_workflow(Steps.run, 1, id=str(uuid4()), task_queue=QUEUE)

    # Its sandbox would import this file again for each instance.
    runner = UnsandboxedWorkflowRunner()
    async with Worker(
        client, task_queue=QUEUE, workflows=[Steps], activities=[add], workflow_runner=runner
    ):
        await measure(run, at_once, seconds)


asyncio.run(main(*map(int, sys.argv[1:])))
