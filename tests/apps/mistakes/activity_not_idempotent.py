"""An activity of a workflow charges each time that it runs. The app is a worker on Dapr's SDK, without a port."""

from datetime import timedelta
from threading import Event

from plumbing import CORRECTED, add, main, send


def serve():
    from dapr.ext import workflow

    runtime = workflow.WorkflowRuntime()
    retries = workflow.RetryPolicy(
        first_retry_interval=timedelta(minutes=1), max_number_of_attempts=5
    )

    @runtime.activity
    def charge(context, cents):
        add("charged", cents, inbox_id=context.workflow_id if CORRECTED else "")

    @runtime.workflow
    def subscription(context, cents):
        yield context.create_timer(timedelta(days=3))
        yield context.call_activity(charge, input=cents, retry_policy=retries)

    runtime.start()
    Event().wait()


main(serve, lambda: send("POST", "/v1.0/workflows/dapr/subscription/start", 1990))
