"""Finds the line of the app's own code that a message should name."""

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

LIBRARIES = {"outrigger", *sys.stdlib_module_names}
UNKNOWN = "an unknown place"


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def package_of(frame: FrameType) -> str:
    return module_of(frame).partition(".")[0]


def stack_from(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _innermost(lines: list[tuple[FrameType, int]]) -> str | None:
    """Of `lines`, the outermost first. An app may be installed like a library, so those come next."""
    # Generated code, such as the constructor of a dataclass, has a name like `<string>`.
    foreign = [
        f"{frame.f_code.co_filename}:{line}"
        for frame, line in lines
        if package_of(frame) not in LIBRARIES and not frame.f_code.co_filename.startswith("<")
    ]
    own = [place for place in foreign if "-packages" not in place]
    return own[-1] if own else foreign[0] if foreign else None


def of_stack(frame: FrameType | None) -> str | None:
    return _innermost([(caller, caller.f_lineno) for caller in stack_from(frame)][::-1])


def of_caller() -> str:
    return of_stack(inspect.currentframe()) or UNKNOWN


def of_error(error: BaseException) -> str | None:
    return _innermost(list(traceback.walk_tb(error.__traceback__)))


def of_wait(task: asyncio.Task[Any]) -> str:
    lines = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        lines.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return _innermost(lines) or UNKNOWN


def of_function(function: Callable[..., object]) -> str:
    code = inspect.unwrap(function).__code__
    return f"{code.co_filename}:{code.co_firstlineno}"
