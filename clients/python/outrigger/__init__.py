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
from outrigger._context import serving
from outrigger._errors import (
    CallFailed,
    Conflict,
    LockLost,
    LockTimeout,
    OutriggerError,
    Rejected,
    SagaFailed,
    TimedOut,
)
from outrigger._models import Appended, Entry, Event, NewEvent, SagaStatus, StreamEvent
from outrigger._sync.actors import Actor
from outrigger._sync.client import Client
from outrigger._sync.counters import Counters
from outrigger._sync.locks import Lock
from outrigger._sync.sagas import Sagas
from outrigger._sync.state import State
from outrigger._sync.streams import Stream
from outrigger._sync.transactions import Transaction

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
    "CallFailed",
    "Client",
    "Conflict",
    "Counters",
    "Entry",
    "Event",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NewEvent",
    "OutriggerError",
    "Rejected",
    "SagaFailed",
    "SagaStatus",
    "Sagas",
    "State",
    "Stream",
    "StreamEvent",
    "TimedOut",
    "Transaction",
    "serving",
]
