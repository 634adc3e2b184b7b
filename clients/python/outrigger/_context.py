"""What passes from the request being served to the requests that it makes."""

import math
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

TRACE_HEADERS = ("traceparent", "tracestate", "baggage")
TIMEOUT_HEADER = "outrigger-timeout-ms"


@dataclass
class Served:
    """The request being served. Its `deadline` is a time of the monotonic clock."""

    trace: dict[str, str] = field(default_factory=dict)
    deadline: float = math.inf
    inbox_id: str | None = None
    saga_id: str | None = None


_current: ContextVar[Served] = ContextVar("outrigger.served")


def served() -> Served:
    return _current.get(Served())


@contextmanager
def serving(headers: Mapping[str, str]) -> Iterator[Served]:
    """Within the block, clients pass on the trace, deadline and saga id of these request headers.

    The FastAPI adapter does this for you. Use it in a middleware of any other framework.
    """
    headers = {name.lower(): value for name, value in headers.items()}
    timeout = headers.get(TIMEOUT_HEADER, "")
    request = Served(
        trace={name: headers[name] for name in TRACE_HEADERS if name in headers},
        deadline=time.monotonic() + float(timeout) / 1000 if timeout.isdecimal() else math.inf,
        inbox_id=headers.get("outrigger-inbox-id"),
        saga_id=headers.get("outrigger-saga-id"),
    )
    token = _current.set(request)
    try:
        yield request
    finally:
        _current.reset(token)
