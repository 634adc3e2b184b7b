"""Handlers of every kind that record when they start and end: a gRPC app. See tests/it/once.rs."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import dapr.ext.workflow as wf
from dapr.clients import DaprClient
from dapr.clients.grpc._jobs import Job
from dapr.clients.grpc._response import TopicEventResponse
from dapr.common.pubsub.subscription import SubscriptionMessage
from dapr.ext.grpc import App

# Every handler occupies a thread while it waits.
THREADS = 500
journal = os.open(os.environ['JOURNAL'], os.O_WRONLY | os.O_APPEND)
app = App(thread_pool=ThreadPoolExecutor(THREADS))
runtime = wf.WorkflowRuntime(maximum_thread_pool_workers=THREADS)


def work(kind, name, tick=''):
    line = f'\t{os.environ["INSTANCE"]}\t{kind}\t{name}\t{tick}\n'
    os.write(journal, f'start{line}'.encode())
    if name == 'held':
        while not os.path.exists(os.environ['RELEASE']):
            time.sleep(0.05)
    else:
        time.sleep(int(name.split('ms')[0]) / 1000)
    os.write(journal, f'end{line}'.encode())
    return name


@runtime.workflow
def parent(ctx, name):
    activity = ctx.call_activity(step, input=['activity', name])
    return (yield wf.when_all([activity, ctx.call_child_workflow(child, input=name)]))


@runtime.workflow
def child(ctx, name):
    return (yield ctx.call_activity(step, input=['child', name]))


@runtime.activity
def step(ctx, asked):
    return work(*asked)


@app.subscribe('pubsub', 'work')
def on_event(event: SubscriptionMessage):
    work('event', event.data()['name'])
    return TopicEventResponse('success')


for name in os.environ['JOBS'].split(','):
    app.job_event(f'job-{name}')(lambda _, name=name: work('job', name))

for name in os.environ['BINDINGS'].split(','):

    @app.binding(f'tick-{name}')
    def on_tick(request, name=name):
        work('binding', name, request.binding_metadata['readTimeUTC'])


@app.method('begin')
def begin(request):
    name = request.text()
    workflows.schedule_new_workflow(parent, input=name, instance_id=name)
    dapr.publish_event('pubsub', 'work', f'{{"name": "{name}"}}', data_content_type='application/json')
    dapr.schedule_job(Job(f'job-{name}', due_time='10ms'))
    return ''


dapr, workflows = DaprClient(), wf.DaprWorkflowClient()
runtime.start()
app.run(int(os.environ['APP_PORT']), '127.0.0.1')
