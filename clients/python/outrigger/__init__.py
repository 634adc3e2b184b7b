"""The client of the Outrigger runtime: `Client`, or `AsyncClient` for asyncio.

`outrigger.fastapi` has the adapter for FastAPI, and `outrigger.testing` the test runtime.
"""

from outrigger._async.actors import AsyncActor
from outrigger._async.client import AsyncClient
from outrigger._async.counters import AsyncCounters
from outrigger._async.locks import AsyncLock
from outrigger._async.sagas import AsyncSagas
from outrigger._async.state import AsyncState
from outrigger._async.streams import AsyncStream
from outrigger._async.transactions import AsyncTransaction
from outrigger._async.workflows import AsyncWorkflowHandle, AsyncWorkflows
from outrigger._context import serving
from outrigger._errors import (
    CallFailed,
    Conflict,
    InvalidValue,
    LockLost,
    LockTimeout,
    OutriggerError,
    Rejected,
    SagaFailed,
    StepCancelled,
    StepFailed,
    TimedOut,
    WorkflowEnded,
    WorkflowFailed,
)
from outrigger._models import (
    Appended,
    Entry,
    Event,
    NewEvent,
    SagaStatus,
    StreamEvent,
    WorkflowStatus,
)
from outrigger._sync.actors import Actor
from outrigger._sync.client import Client
from outrigger._sync.counters import Counters
from outrigger._sync.locks import Lock
from outrigger._sync.sagas import Sagas
from outrigger._sync.state import State
from outrigger._sync.streams import Stream
from outrigger._sync.transactions import Transaction
from outrigger._sync.workflows import WorkflowHandle, Workflows
from outrigger._workflows.attempt import RunningStep, current_step
from outrigger._workflows.context import Context
from outrigger._workflows.definitions import (
    Query,
    Retry,
    Signal,
    Step,
    Update,
    Workflow,
    step,
    workflow,
)
from outrigger._workflows.worker import Worker

__all__ = [
    "Actor",
    "Appended",
    "AsyncActor",
    "AsyncClient",
    "AsyncCounters",
    "AsyncLock",
    "AsyncSagas",
    "AsyncState",
    "AsyncStream",
    "AsyncTransaction",
    "AsyncWorkflowHandle",
    "AsyncWorkflows",
    "CallFailed",
    "Client",
    "Conflict",
    "Context",
    "Counters",
    "Entry",
    "Event",
    "InvalidValue",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NewEvent",
    "OutriggerError",
    "Query",
    "Rejected",
    "Retry",
    "RunningStep",
    "SagaFailed",
    "SagaStatus",
    "Sagas",
    "Signal",
    "State",
    "Step",
    "StepCancelled",
    "StepFailed",
    "Stream",
    "StreamEvent",
    "TimedOut",
    "Transaction",
    "Update",
    "Worker",
    "Workflow",
    "WorkflowEnded",
    "WorkflowFailed",
    "WorkflowHandle",
    "WorkflowStatus",
    "Workflows",
    "current_step",
    "serving",
    "step",
    "workflow",
]
