"""Stops the code of a workflow at a call whose result or effect a replay would not repeat.

It watches the calls of built-in functions, with `sys.monitoring`, so nothing is patched.
"""

import random
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, CodeType, FrameType, MethodDescriptorType
from typing import Any, NoReturn

from outrigger._workflows import places
from outrigger._workflows.places import module_of, package_of, stack_from

CLOCK = "reads the clock: use ctx.now()"
RANDOM = "makes a random value: use ctx.random or ctx.uuid()"
EFFECT = "does I/O: move that into a step"
THREAD = "starts a thread: move that into a step"
FORBIDDEN = {
    **dict.fromkeys(["time", "time_ns", "datetime.now", "datetime.utcnow"], CLOCK),
    **dict.fromkeys(["date.today", "datetime.today"], CLOCK),
    **dict.fromkeys(["urandom", "Random.random", "Random.getrandbits"], RANDOM),
    **dict.fromkeys(["open", "system", "fork_exec", "posix_spawn", "connect"], EFFECT),
    **dict.fromkeys(["getaddrinfo", "socket.connect", "socket.send", "socket.sendall"], EFFECT),
    **dict.fromkeys(["_SSLSocket.write", "Cursor.execute", "Connection.execute"], EFFECT),
    **dict.fromkeys(["start_new_thread", "start_joinable_thread"], THREAD),
    "sleep": "blocks its worker: use await ctx.sleep()",
}
DEBUGGERS = {"bdb", "pydevd", "_pydevd_bundle", "debugpy"}
# What these packages do has no influence on a workflow.
EXEMPT = DEBUGGERS | {"importlib", "linecache", "warnings", "weakref", "zoneinfo"}
EXEMPT |= {"logging", "loguru", "structlog", "opentelemetry", "sentry_sdk", "prometheus_client"}
# The module that calls the code of a workflow.
RUNNER = "outrigger._workflows.instance"
# Those that `sys.monitoring` does not reserve for debuggers, profilers and the like.
FREE_TOOL_IDS = (3, 4)


class Mistake(RuntimeError):
    """An error of a workflow's code, whose message begins with its `place` if that is known."""

    def __init__(self, deed: str, place: str | None) -> None:
        super().__init__(f"{place or 'the workflow'} {deed}")
        self.place = place


class NotDeterministic(Mistake):
    """The code of a workflow has done something that a replay would not repeat."""


class _Thread(threading.local):
    report: Callable[[BaseException], None] | None = None


_thread = _Thread()


def is_debugged(frame: FrameType | None) -> bool:
    return any(package_of(caller) in DEBUGGERS for caller in stack_from(frame))


def report(mistake: Mistake) -> None:
    """Pauses the instance that this thread runs, even if its code catches the error."""
    if _thread.report is not None:
        _thread.report(mistake)


def refuse(deed: str) -> NoReturn:
    error = NotDeterministic(deed, places.of_stack(sys._getframe()))
    report(error)
    raise error


def _check(name: str, owner: object, frame: FrameType) -> None:
    # Any other generator may have a seed, as that of the context has.
    is_seeded = isinstance(owner, random.Random) and owner is not random.random.__self__  # type: ignore[attr-defined]
    if _thread.report is not None and not is_seeded and not _is_exempt(frame):
        refuse(f"calls {name}(), which {FORBIDDEN[name]}")


def _is_exempt(frame: FrameType) -> bool:
    for caller in stack_from(frame):
        if package_of(caller) in EXEMPT or caller.f_code.co_name == "__del__":
            return True
        # A tracing library may wrap the whole thread, which must not exempt all that runs in it.
        if module_of(caller) == RUNNER:
            break
    return False


def _monitor(code: CodeType, offset: int, called: Any, first_argument: object) -> object:
    is_builtin = isinstance(called, (BuiltinFunctionType, MethodDescriptorType))
    if not is_builtin or called.__qualname__ not in FORBIDDEN:
        return sys.monitoring.DISABLE
    if _thread.report is not None:
        owner = getattr(called, "__self__", first_argument)
        _check(called.__qualname__, owner, sys._getframe(1))
    return None


def install() -> None:
    tools = {sys.monitoring.get_tool(tool): tool for tool in FREE_TOOL_IDS}
    if "outrigger" not in tools and None in tools:
        sys.monitoring.use_tool_id(tools[None], "outrigger")
        sys.monitoring.register_callback(tools[None], sys.monitoring.events.CALL, _monitor)
        sys.monitoring.set_events(tools[None], sys.monitoring.events.CALL)


@contextmanager
def guarded(report: Callable[[BaseException], None]) -> Iterator[None]:
    """Within the block, a forbidden call in this thread is reported, and raises."""
    _thread.report = report
    try:
        yield
    finally:
        _thread.report = None


@contextmanager
def unguarded() -> Iterator[None]:
    report = _thread.report
    _thread.report = None
    try:
        yield
    finally:
        _thread.report = report
