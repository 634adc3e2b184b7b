"""The workflows in the data folder. Each start of an activity is a line in the file `JOURNAL`. See README.md."""

import os
import threading
from datetime import timedelta

import dapr.ext.workflow as wf

runtime = wf.WorkflowRuntime()


@runtime.activity
def step(ctx, name):
    with open(os.environ['JOURNAL'], 'a') as journal:
        journal.write(f'{ctx.workflow_id} {name}\n')
    if name == os.environ.get('HANGS'):
        threading.Event().wait()
    return name


@runtime.workflow
def waits(ctx, what):
    before = yield ctx.call_activity(step, input='before')
    if what == 'event':
        given = yield ctx.wait_for_external_event('go')
    elif what == 'activity':
        given = yield ctx.call_activity(step, input='slow')
    elif what == 'child':
        given = yield ctx.call_child_workflow(waits, input='event', instance_id=f'{ctx.instance_id}-child')
    else:
        given = yield ctx.create_timer(timedelta(seconds=what))
    return [before, given, (yield ctx.call_activity(step, input='after'))]


@runtime.versioned_workflow(name='versioned', version_name=os.environ.get('VERSION', 'v1'), is_latest=True)
def versioned(ctx, _):
    before = yield ctx.call_activity(step, input='before')
    given = yield ctx.wait_for_external_event('go')
    return [before, given, (yield ctx.call_activity(step, input='after'))]


runtime.start()
threading.Event().wait()
