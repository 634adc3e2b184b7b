"""Workflows with bugs that the new version has fixed, for `tests/it/repairs.rs`, which describes the cases."""

import os
import signal
from datetime import timedelta

import dapr.ext.workflow as wf

IS_OLD = os.environ['VERSION'] == 'old'
THRICE = wf.RetryPolicy(first_retry_interval=timedelta(milliseconds=10), max_number_of_attempts=3)

runtime = wf.WorkflowRuntime()
tried = set()


@runtime.activity
def work(ctx, step):
    # One write, so that the lines of two threads do not mix.
    os.write(1, f'ran {step} {ctx.get_inner_context().task_execution_id}\n'.encode())
    is_first = step not in tried
    tried.add(step)
    if IS_OLD and step.endswith('/mail') or is_first and step.endswith('/flaky'):
        raise ConnectionError(f'{step} is down')
    return 'done'


def order(ctx, case):
    def step(name, policy=None):
        return ctx.call_activity(work, input=f'{ctx.instance_id}/{name}', retry_policy=policy)

    if IS_OLD and case == 'start':
        raise KeyError('currency')
    yield step('charge')
    if IS_OLD and case == 'code':
        raise KeyError('currency')
    result = 'done'
    if case == 'step':
        result = yield step('mail')
    elif case == 'fan-out':
        yield wf.when_all([step('mail', THRICE), step('flaky', THRICE)])
    elif case == 'child':
        result = yield ctx.call_child_workflow('order', input='step', instance_id=f'{ctx.instance_id}-child')
    elif case == 'compensates':
        try:
            yield step('mail')
        except wf.TaskFailedError:
            yield step('refund')
            raise
    yield ctx.wait_for_external_event('packed')
    return result


def patient(ctx, case):
    return (yield from order(ctx, case))


runtime.register_workflow(order)
runtime.register_workflow(patient)
runtime.start()
signal.pause()
