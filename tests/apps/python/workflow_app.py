"""Workflows on the official client: each check is a line."""

from datetime import UTC, datetime, timedelta

import checks
import dapr.ext.workflow as wf

runtime = wf.WorkflowRuntime()


@runtime.workflow
def chain(ctx, number):
    for _ in range(3):
        number = yield ctx.call_activity(add, input=number)
    return number


@runtime.workflow
def everything(ctx, width):
    sums = yield wf.when_all([ctx.call_activity(add, input=i) for i in range(width)])
    yield ctx.create_timer(timedelta(milliseconds=300))
    given = yield ctx.wait_for_external_event("go")
    child = yield ctx.call_child_workflow(chain, input=sum(sums))
    ctx.set_custom_status("nearly done")
    return [child, given]


@runtime.workflow
def count(ctx, number):
    number = yield ctx.call_activity(add, input=number)
    if number < 5:
        ctx.continue_as_new(number)
    return number


@runtime.workflow
def fails(ctx, _):
    policy = wf.RetryPolicy(first_retry_interval=timedelta(milliseconds=50), max_number_of_attempts=3)
    yield ctx.call_activity(refuse, retry_policy=policy)


@runtime.workflow
def large(ctx, asked):
    """One turn may ask for more than a request body holds."""
    texts = [ctx.call_activity(fill, input=asked["size"]) for _ in range(asked["times"])]
    texts = yield wf.when_all(texts)
    sizes = yield wf.when_all([ctx.call_activity(measure, input=text) for text in texts])
    return sum(sizes)


@runtime.workflow
def waits(ctx, _):
    yield ctx.wait_for_external_event("never")


@runtime.activity
def add(ctx, number):
    return number + 1


@runtime.activity
def fill(ctx, size):
    return "x" * size


@runtime.activity
def measure(ctx, text):
    return len(text)


attempts = []


@runtime.activity
def refuse(ctx, _):
    attempts.append(1)
    raise ValueError("refused")


runtime.start()
client = wf.DaprWorkflowClient()


def check(name):
    return lambda work: checks.check(name, work)


def end(instance):
    return client.wait_for_workflow_completion(instance, timeout_in_seconds=30)


@check("workflow.chain")
def _():
    state = end(client.schedule_new_workflow(chain, input=1))
    assert (state.runtime_status.name, state.serialized_output) == ("COMPLETED", "4"), state


@check("workflow.everything")
def _():
    instance = client.schedule_new_workflow(everything, input=20, instance_id="all")
    client.raise_workflow_event(instance, "go", data={"by": "test"})
    state = end(instance)
    assert state.serialized_output == '[213, {"by": "test"}]', state
    assert state.serialized_custom_status == "nearly done", state


@check("workflow.continue_as_new")
def _():
    assert end(client.schedule_new_workflow(count, input=0)).serialized_output == "5"


@check("workflow.retries")
def _():
    state = end(client.schedule_new_workflow(fails))
    assert state.runtime_status.name == "FAILED" and len(attempts) == 3, (state, attempts)
    assert "refused" in state.failure_details.message, state


@check("workflow.large")
def _():
    state = end(client.schedule_new_workflow(large, input={"times": 100, "size": 50_000}))
    assert state.serialized_output == "5000000", state
    state = end(client.schedule_new_workflow(large, input={"times": 1, "size": 5_000_000}))
    assert "4194304 are allowed" in state.failure_details.message, state


@check("workflow.steered")
def _():
    instance = client.schedule_new_workflow(waits)
    client.pause_workflow(instance)
    assert client.get_workflow_state(instance).runtime_status.name == "SUSPENDED"
    client.resume_workflow(instance)
    assert client.get_workflow_state(instance).runtime_status.name == "RUNNING"
    client.terminate_workflow(instance, output="enough")
    assert end(instance).runtime_status.name == "TERMINATED"
    client.purge_workflow(instance)
    assert client.get_workflow_state(instance) is None


@check("workflow.later")
def _():
    at = datetime.now(UTC) + timedelta(seconds=1)
    state = end(client.schedule_new_workflow(chain, input=1, start_at=at))
    assert state.last_updated_at.replace(tzinfo=UTC) >= at, (state, at)


runtime.shutdown()
checks.finish()
