"""Workflows in an old and a new version, for `tests/it/workflow_check.rs`. Each has one change, after which it is named."""

import logging
import os
import signal
import time
from datetime import timedelta

import dapr.ext.workflow as wf

VERSION = os.environ['VERSION']
IS_NEW = VERSION == 'new'

runtime = wf.WorkflowRuntime()


def activity(name):
    def run(_ctx, _input=None):
        with open(os.environ['ACTIVITIES'], 'a') as log:
            log.write(f'{VERSION} {name}\n')
        return {'id': 'new' if IS_NEW else 'old'}

    runtime.register_activity(run, name=name)


for name in ['reserve', 'charge', 'bill', 'validate', 'ship']:
    activity(name)


def workflow(name):
    def order(ctx, request):
        yield from steps(ctx, request, name if IS_NEW else None)

    runtime.register_workflow(order, name=name)


def pay(ctx, request):
    yield ctx.call_activity('charge', input=request)


def steps(ctx, request, change):
    if change == 'required-input':
        request['currency']
    if change == 'optional-input':
        request.get('currency', 'EUR')
    if change == 'logging':
        logging.getLogger('shop').warning('ordering')
    if change == 'custom-status':
        ctx.set_custom_status('ordering')
    if change == 'step-added' or change == 'patch' and ctx.is_patched('validation'):
        yield ctx.call_activity('validate')
    if change == 'timer-added':
        yield ctx.create_timer(timedelta(seconds=1))
    if change == 'reordered':
        yield ctx.call_activity('charge')

    if change == 'became-child':
        yield ctx.call_child_workflow('reserve')
    elif change == 'retry-policy':
        policy = wf.RetryPolicy(first_retry_interval=timedelta(seconds=1), max_number_of_attempts=3)
        yield ctx.call_activity('reserve', retry_policy=policy)
    elif change != 'step-removed':
        reserved = yield ctx.call_activity('reserve', input=change == 'activity-input')
        if change == 'required-result':
            reserved['warehouse']
    if request.get('fails'):
        raise ValueError('a bug')
    if change == 'early-return':
        return
    if change == 'threshold' and request['amount'] > 1_000:
        yield ctx.call_activity('validate')

    if change == 'refactoring':
        yield from pay(ctx, request)
    elif change != 'reordered':
        yield ctx.call_activity('bill' if change == 'step-renamed' else 'charge')
    for _ in range(1 if change == 'loop-bound' else 2):
        yield ctx.call_activity('bill')

    event = 'boxed' if change == 'event-renamed' else 'packed'
    days = 2 if change == 'timer-duration' else 1
    yield ctx.wait_for_external_event(event, timeout=timedelta(days=days))
    if change == 'step-appended':
        yield ctx.call_activity('validate')
    yield ctx.call_activity('ship')


def hangs(ctx, _input):
    time.sleep(3_600 if IS_NEW else 0)
    yield ctx.wait_for_external_event('packed')


def exits(ctx, _input):
    if IS_NEW:
        os.write(2, b'a panic\n')
        os._exit(2)
    yield ctx.wait_for_external_event('packed')


runtime.register_workflow(hangs)
runtime.register_workflow(exits)
for name in os.environ['WORKFLOWS'].split():
    if not (IS_NEW and name == 'workflow-removed'):
        workflow(name)
runtime.start()
if IS_NEW and 'STARTS' in os.environ:
    wf.DaprWorkflowClient().schedule_new_workflow(os.environ['STARTS'], input={})
signal.pause()
