"""Orders that fail for two bugs, or wait, for `tests/it/workflows.rs`."""

import signal

import dapr.ext.workflow as wf

runtime = wf.WorkflowRuntime()


@runtime.activity
def charge(_ctx, order):
    if order['amount'] < 0:
        raise ValueError(f'order {order["number"]} of {order["customer"]} has a negative amount')
    return order['iban']


@runtime.activity
def release(_ctx):
    pass


@runtime.workflow
def order(ctx, order):
    try:
        yield ctx.call_activity(charge, input=order)
    except wf.TaskFailedError:
        yield ctx.call_activity(release)
        raise
    ctx.set_custom_status('paid')
    yield ctx.wait_for_external_event('packed')


runtime.start()
signal.pause()
