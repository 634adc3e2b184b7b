"""Sixty-four workflows at a time, each with a client that waits for its end."""

from concurrent.futures import ThreadPoolExecutor

import checks
import dapr.ext.workflow as wf

COUNT = 64

runtime = wf.WorkflowRuntime()


@runtime.workflow
def waits(ctx, number):
    yield ctx.wait_for_external_event('go')
    return (yield ctx.call_activity(double, input=number))


@runtime.activity
def double(ctx, number):
    return 2 * number


runtime.start()
client = wf.DaprWorkflowClient()


def completed():
    with ThreadPoolExecutor(COUNT) as pool:
        ends = []
        for number in range(COUNT):
            client.schedule_new_workflow(waits, input=number, instance_id=f'w{number}')
            ends.append(pool.submit(client.wait_for_workflow_completion, f'w{number}', timeout_in_seconds=90))
        for number in range(COUNT):
            client.raise_workflow_event(f'w{number}', 'go')
        assert [end.result().serialized_output for end in ends] == [str(2 * n) for n in range(COUNT)]


checks.check('workflow.waiters', completed)
runtime.shutdown()
checks.finish()
