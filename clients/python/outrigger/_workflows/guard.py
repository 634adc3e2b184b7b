"""Stops the code of a workflow at a call whose result or effect a replay would not repeat.

It watches the calls of built-in functions, so nothing is patched. Python has a cheap way to do
that from 3.12 on; before, it takes a profiler for the thread that runs the turns.
"""

import random
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, CodeType, FrameType, MethodDescriptorType
from typing import Any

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
LIBRARIES = {"outrigger", *sys.stdlib_module_names}
# Those that `sys.monitoring` does not reserve for debuggers, profilers and the like.
FREE_TOOL_IDS = (3, 4)


class NotDeterministic(RuntimeError):
    """The code of a workflow has done something that a replay would not repeat."""


class _Thread(threading.local):
    report: Callable[[BaseException], None] | None = None


_thread = _Thread()


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def stack_from(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def is_debugged(frame: FrameType | None) -> bool:
    return any(_package(caller) in DEBUGGERS for caller in stack_from(frame))


def is_of_app(frame: FrameType) -> bool:
    path = frame.f_code.co_filename
    return not path.startswith("<") and "-packages" not in path and _package(frame) not in LIBRARIES


def place_in(frame: FrameType | None) -> str:
    """The file and line of the innermost code of the app, or else of any library."""
    fallback = "an unknown place"
    for caller in stack_from(frame):
        if is_of_app(caller):
            return f"{caller.f_code.co_filename}:{caller.f_lineno}"
        if _package(caller) not in LIBRARIES:
            fallback = f"{caller.f_code.co_filename}:{caller.f_lineno}"
    return fallback


def _check(name: str, owner: object, frame: FrameType) -> None:
    report = _thread.report
    # Any other generator may have a seed, as that of the context has.
    is_seeded = isinstance(owner, random.Random) and owner is not random.random.__self__  # type: ignore[attr-defined]
    if report is None or is_seeded:
        return
    for caller in stack_from(frame):
        if _package(caller) in EXEMPT or caller.f_code.co_name == "__del__":
            return
    error = NotDeterministic(f"{place_in(frame)} calls {name}(), which {FORBIDDEN[name]}")
    # The code may catch the error, and must not go on as if nothing had happened.
    report(error)
    raise error


def _profile(frame: FrameType, event: str, called: Any) -> None:
    if event == "c_call" and called.__qualname__ in FORBIDDEN:
        _check(called.__qualname__, called.__self__, frame)


if sys.version_info >= (3, 12):

    def _monitor(code: CodeType, offset: int, called: Any, first_argument: object) -> object:
        is_builtin = isinstance(called, (BuiltinFunctionType, MethodDescriptorType))
        if not is_builtin or called.__qualname__ not in FORBIDDEN:
            return sys.monitoring.DISABLE
        if _thread.report is not None:
            owner = getattr(called, "__self__", first_argument)
            _check(called.__qualname__, owner, sys._getframe(1))
        return None


def install() -> None:
    if sys.version_info >= (3, 12):
        tools = {sys.monitoring.get_tool(tool): tool for tool in FREE_TOOL_IDS}
        if "outrigger" not in tools and None in tools:
            sys.monitoring.use_tool_id(tools[None], "outrigger")
            sys.monitoring.register_callback(tools[None], sys.monitoring.events.CALL, _monitor)
            sys.monitoring.set_events(tools[None], sys.monitoring.events.CALL)


@contextmanager
def guarded(report: Callable[[BaseException], None]) -> Iterator[None]:
    """Within the block, a forbidden call in this thread is reported, and raises."""
    needs_profiler = sys.version_info < (3, 12) and sys.getprofile() is None
    _thread.report = report
    if needs_profiler:
        sys.setprofile(_profile)
    try:
        yield
    finally:
        if needs_profiler:
            sys.setprofile(None)
        _thread.report = None


@contextmanager
def unguarded() -> Iterator[None]:
    report = _thread.report
    _thread.report = None
    try:
        yield
    finally:
        _thread.report = report
