"""The event loop of one instance. It has no I/O and no clock of its own, so it repeats itself.

Code can therefore use `asyncio.gather`, `TaskGroup`, locks, queues, `sleep` and timeouts.
"""

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from itertools import count, takewhile
from typing import Any, NoReturn

from outrigger._workflows import guard, places

# How often code may wait again while it is being closed, as in nested `finally` blocks.
CLOSING_WAITS_MAX = 100
# The functions of asyncio that put coroutines into a set, and the parameters that have them.
# `__init__` is that of the iterator which `as_completed` returns.
UNORDERED = {"as_completed": "fs", "__init__": "aws", "wait": "fs"}

log = logging.getLogger("outrigger")

# Sets the timer for a time of the loop, and returns the function that withdraws it.
SetTimer = Callable[[float, Callable[[], None]], Callable[[], None]]


class Future(asyncio.Future[Any]):
    """`asyncio.wait` returns sets, whose order would otherwise depend on addresses."""

    number = 0

    def __hash__(self) -> int:
        return self.number


class Task(asyncio.Task[Any]):
    def __init__(self, coroutine: Any, number: int, **options: Any) -> None:
        # Before the base class puts the task into a set.
        self.number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self.number


def _refuse(*arguments: object, **options: object) -> NoReturn:
    guard.refuse("does I/O or uses a thread: move that into a step")


class Closed(BaseException):
    """Ends code that still waits. It is no cancellation, so only `finally` blocks see it."""


def _given_together(coroutine: object) -> list[Any]:
    """`coroutine`, or all that `as_completed` was given with it, in the order of the code.

    asyncio would start them in the order of their addresses, which a replay does not repeat.
    """
    stack = places.stack_from(sys._getframe(2))
    for frame in takewhile(lambda frame: places.module_of(frame) == "asyncio.tasks", stack):
        if parameter := UNORDERED.get(frame.f_code.co_name):
            given = frame.f_locals.get(parameter)
            if not isinstance(given, (list, tuple)):
                guard.refuse("starts coroutines in no fixed order: pass a list of tasks")
            if any(one is coroutine for one in given):
                return [one for one in dict.fromkeys(given) if asyncio.iscoroutine(one)]
    return [coroutine]


class Loop(asyncio.AbstractEventLoop):
    def __init__(self, set_timer: SetTimer) -> None:
        self.now = 0.0
        self.is_quiet = False
        """Whether errors that no code has taken stay out of the log."""
        self._set_timer = set_timer
        self._ready: deque[asyncio.Handle] = deque()
        self._tasks: dict[Task, None] = {}
        self._started_ahead: dict[object, Task] = {}
        self._timers: dict[int, Callable[[], None]] = {}
        self._numbers = count(1)

    @contextmanager
    def entered(self) -> Iterator[None]:
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            yield
        finally:
            asyncio._set_running_loop(outer)

    def run_until_idle(self) -> None:
        while self._ready:
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()

    def close(self) -> None:
        """Ends the code that still waits. Otherwise the garbage collector would, in any thread."""
        with self.entered():
            while self._tasks:
                task, _ = self._tasks.popitem()
                task._log_destroy_pending = False  # type: ignore[attr-defined]
                coroutine: Any = task.get_coro()
                try:
                    for _ in range(CLOSING_WAITS_MAX):
                        coroutine.throw(Closed())
                except BaseException:  # noqa: S112
                    continue
        self._ready.clear()

    def time(self) -> float:
        return self.now

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Any, *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.now + delay, callback, *arguments, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)

        def fire() -> None:
            del self._timers[id(handle)]
            self._ready.append(handle)

        self._timers[id(handle)] = self._set_timer(when, fire)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if withdraw := self._timers.pop(id(handle), None):
            withdraw()

    def create_future(self) -> Future:
        future = Future(loop=self)
        future.number = next(self._numbers)
        return future

    def create_task(self, coroutine: Any, **options: Any) -> Task:  # type: ignore[override]
        if coroutine not in self._started_ahead:
            given = {name: value for name, value in options.items() if value is not None}
            for one in _given_together(coroutine):
                self._started_ahead[one] = self._start(one, given)
        return self._started_ahead.pop(coroutine)

    def _start(self, coroutine: Any, options: dict[str, Any]) -> Task:
        task = Task(coroutine, next(self._numbers), loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(lambda _: self._tasks.pop(task, None))
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.is_quiet:
            log.warning("in a workflow: %s", context["message"], exc_info=context.get("exception"))

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    call_soon_threadsafe = run_in_executor = getaddrinfo = add_reader = add_writer = _refuse
    create_connection = create_unix_connection = sock_connect = _refuse
    subprocess_exec = subprocess_shell = _refuse
