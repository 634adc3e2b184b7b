"""What the code of a workflow can do."""

import asyncio
import inspect
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Literal, NoReturn, cast, overload
from uuid import UUID

from outrigger import _wire
from outrigger._errors import InvalidValue
from outrigger._time import Duration, seconds
from outrigger._values import convert
from outrigger._workflows import builtins, guard, payloads, places
from outrigger._workflows.awaiting import must_be_awaited
from outrigger._workflows.definitions import (
    Definition,
    Query,
    Retry,
    Signal,
    Step,
    Update,
    Workflow,
)
from outrigger._workflows.endings import Continue
from outrigger._workflows.instance import Instance, millis
from outrigger._workflows.work import Work

log = logging.getLogger("outrigger")


class _Log(logging.LoggerAdapter[logging.Logger]):
    def __init__(self, instance: Instance) -> None:
        super().__init__(logging.getLogger("outrigger.workflow"), {"workflow_id": instance.id})
        self._instance = instance

    def isEnabledFor(self, level: int) -> bool:
        return not self._instance.is_replaying and super().isEnabledFor(level)


class Context:
    """The first argument of a workflow. All that it gives is the same in every replay."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._patches: dict[str, bool] = {}
        self._awaits_updates = False
        self.id = instance.id
        """The id of the instance."""

    def step[*Arguments, R](
        self,
        step: Step[*Arguments, R],
        *arguments: *Arguments,
        retry: Retry | None = None,
    ) -> asyncio.Future[R]:
        """Starts a step. Awaiting it gives its result, or raises its `Rejected` or `StepFailed`."""
        message = self._message("step", Step, step, arguments)
        return Work(
            self._instance, step, message, retry or step.options.retry, places.of_caller()
        ).future

    def child[*Arguments, R](
        self,
        workflow: Workflow[*Arguments, R],
        *arguments: *Arguments,
        id: str | None = None,
    ) -> asyncio.Future[R]:
        """Starts a child workflow, which is awaited like a step."""
        message = self._message("child", Workflow, workflow, arguments)
        if id is not None:
            message["id"] = id
        return Work(self._instance, workflow, message, None, places.of_caller()).future

    @must_be_awaited
    async def call[T = Any](
        self,
        app: str,
        path: str,
        body: object = None,
        kind: type[T] | None = None,
        *,
        method: str = "POST",
        retry: Retry | None = None,
    ) -> T:
        """Calls an app as a step, with an idempotency key. A final 4xx raises `Rejected`."""
        return convert(await self.step(builtins.call, app, method, path, body, retry=retry), kind)

    @must_be_awaited
    async def publish(self, topic: str, data: object, *, partition_key: str | None = None) -> None:
        """Publishes an event once, as a step with a transaction."""
        await self.step(builtins.publish, topic, data, partition_key)

    def compensate[*Arguments](self, step: Step[*Arguments, Any], *arguments: *Arguments) -> None:
        """Has a step run if the workflow is cancelled or raises `Rejected`; the last one first.

        Call it before the step that it undoes, which may have its effect without returning.
        """
        message = self._message("step", Step, step, arguments)
        place = places.of_caller()
        retry = step.options.retry
        self._instance.compensations.append(
            lambda: Work(self._instance, step, message, retry, place).future
        )

    @must_be_awaited
    async def sleep(self, duration: Duration | datetime) -> None:
        """Waits for a duration, or until a time that has a time zone."""
        await self._until(lambda: False, duration, "sleep", "")

    @must_be_awaited
    async def until(
        self, condition: Callable[[], object], *, timeout: Duration | datetime | None = None
    ) -> bool:
        """Waits until `condition` holds, as after an update. Returns `False` at the timeout."""
        return await self._until(condition, timeout, "sleep", "")

    @overload
    async def wait[R](self, signal: Signal[R]) -> R: ...
    @overload
    async def wait[R](
        self, signal: Signal[R], *, timeout: Duration | datetime | None
    ) -> R | None: ...
    @must_be_awaited
    async def wait(self, signal: Signal[Any], *, timeout: Duration | datetime | None = None) -> Any:
        """Takes the oldest `signal` that has arrived, or waits for one. `None` at the timeout."""
        if not await self._until(lambda: self._peek(signal), timeout, "wait", signal.name):
            return None
        [(position, data)] = self._peek(signal)
        del self._instance.signals[position]
        return data

    @overload
    async def race[A, B](
        self, first: Awaitable[A], second: Awaitable[B], /
    ) -> tuple[Literal[0], A] | tuple[Literal[1], B]: ...
    @overload
    async def race[A, B, C](
        self, first: Awaitable[A], second: Awaitable[B], third: Awaitable[C], /
    ) -> tuple[Literal[0], A] | tuple[Literal[1], B] | tuple[Literal[2], C]: ...
    @overload
    async def race(self, *contenders: Awaitable[Any]) -> tuple[int, Any]: ...
    @must_be_awaited
    async def race(self, *contenders: Awaitable[Any]) -> tuple[int, Any]:
        """The position and the result of the first to end. The others are cancelled.

        With `match`, a type checker knows the result of each position: `case (0, payment):`.
        """
        if not contenders:
            raise ValueError("a race needs a contender")
        winner = self._instance.loop.create_future()

        async def contend(position: int, contender: Awaitable[Any]) -> None:
            try:
                result = await contender
                # The race may have been cancelled just now.
                if not winner.done():
                    winner.set_result((position, result))
            except (Exception, Continue) as error:
                if not winner.done():
                    winner.set_exception(error)
            # At once, so that no other wait takes a signal that nobody would get.
            cancel_all(but=asyncio.current_task())

        def cancel_all(but: object = None) -> None:
            for task, contender in zip(tasks, contenders, strict=True):
                if task is not but and task.cancel():
                    task.add_done_callback(lambda _, contender=contender: _discard(contender))  # type: ignore[misc]

        tasks = [self._instance.loop.create_task(contend(*one)) for one in enumerate(contenders)]
        try:
            return cast(tuple[int, Any], await winner)
        finally:
            if winner.cancelled():
                cancel_all()

    @overload
    def on[*Arguments, R](
        self, request: Query[*Arguments, R]
    ) -> Callable[[Callable[[*Arguments], R]], object]: ...
    @overload
    def on[*Arguments, R](
        self, request: Update[*Arguments, R]
    ) -> Callable[[Callable[[*Arguments], R | Awaitable[R]]], object]: ...
    def on(self, request: Any) -> Any:
        """Makes the decorated function the handler of a query or an update.

        The handler of a query only reads. Updates are handled one after the other; the handler
        may await steps, and refuses by raising `Rejected` before it changes anything.
        """
        is_query = isinstance(request, Query)
        handlers = self._instance.queries if is_query else self._instance.updates
        _ = request.parameters  # A declaration without types fails here.

        def register(handler: Callable[..., Any]) -> object:
            if is_query and inspect.iscoroutinefunction(handler):
                raise TypeError(f"the handler of {request.title} cannot be async")
            handlers[request.name] = (request, handler)
            return handler

        return register

    @must_be_awaited
    async def updates_done(self) -> None:
        """Waits until no handler of an update is at work, and so may still change the state."""
        self._awaits_updates = True
        await self.until(lambda: not self._instance.is_handling_update)

    @overload
    def send(self, id: str, signal: Signal, *, app: str | None = None) -> None: ...
    @overload
    def send[R](self, id: str, signal: Signal[R], data: R, *, app: str | None = None) -> None: ...
    def send(self, id: str, signal: Signal[Any], data: Any = None, *, app: Any = None) -> None:
        """Sends a signal to another instance, exactly once. It is dropped if there is none."""
        text = payloads.dump(data, f"the data of {signal.title}", self._instance.max_bytes)
        message: _wire.TurnCommand = {"type": "send", "number": 0, "name": signal.name, "id": id}
        self._instance.add(message | {"input": text, "app": app}, places.of_caller())

    def continue_as_new[*Arguments](
        self, workflow: Workflow[*Arguments, Any], *arguments: *Arguments
    ) -> NoReturn:
        """Starts this workflow again with an empty history, and without its compensations.

        The new run gets the signals and updates that this one has not taken.
        """
        message = self._message("child", Workflow, workflow, arguments)
        if message["name"] != self._instance.name:
            raise TypeError(f"{self._instance.name} cannot continue as {workflow.title}")
        # Also if no handler is at work just now, so that the first test finds the mistake.
        instance = self._instance
        if instance.is_handling_update or (instance.updates and not self._awaits_updates):
            raise RuntimeError("await ctx.updates_done() first, or the input may miss an update")
        raise Continue(str(message["input"]))

    def now(self) -> datetime:
        """When the event has arrived that the code is handling, in UTC."""
        return datetime.fromtimestamp(self._instance.loop.now, UTC)

    @cached_property
    def _random(self) -> random.Random:
        return random.Random(self._instance.run)

    @property
    def random(self) -> random.Random:
        """Random numbers, which are not secret."""
        self._instance.check_may_change()
        return self._random

    def uuid(self) -> UUID:
        """A new id."""
        return UUID(int=self.random.getrandbits(128), version=4)

    def patched(self, name: str) -> bool:
        """True, unless older code has taken this instance past this point.

        Put new steps under `if ctx.patched("name")`.
        """
        instance = self._instance
        if name not in self._patches:
            instance.check_may_change()
            is_stored = name in instance.turn.get("patches", ())
            self._patches[name] = is_stored or not instance.is_replaying
            if not instance.is_replaying:
                instance.new_patches.append(name)
        return self._patches[name]

    def set_status(self, status: object) -> None:
        """Sets the custom status, which operators see and can search for."""
        self._instance.check_may_change()
        self._instance.new_status = payloads.dump(status, "the status", self._instance.max_bytes)

    @cached_property
    def log(self) -> logging.LoggerAdapter[logging.Logger]:
        """A logger that is silent in a replay."""
        return _Log(self._instance)

    @property
    def is_replaying(self) -> bool:
        """For metrics and logs. Nothing else may depend on it."""
        return self._instance.is_replaying

    def unchecked(self) -> AbstractContextManager[None]:
        """In this block, which must not await, code may read the clock or do I/O, as for metrics."""
        return guard.unguarded()

    def _message(
        self, kind: str, expected: type, definition: Any, arguments: tuple[Any, ...]
    ) -> _wire.TurnCommand:
        self._instance.check_may_change()
        if not isinstance(definition, expected):
            raise TypeError(f"{definition!r} lacks the decorator @{expected.__name__.lower()}")
        declared = cast(Definition, definition)
        input = payloads.pack(declared.parameters, arguments, declared.title)
        text = payloads.dump(input, f"the input of {declared.title}", self._instance.max_bytes)
        return {
            "type": kind,
            "number": 0,
            "name": declared.name,
            "input": text,
            "app": declared.app,
        }

    def _peek(self, signal: Signal[Any]) -> list[tuple[int, Any]]:
        """The position and the data of the oldest signal of this name, if there is one."""
        events = self._instance.signals
        position = 0
        while position < len(events):
            event = events[position]
            if str(event.get("name")).lower() != signal.name.lower():
                position += 1
            elif not signal.types:
                return [(position, True)]
            else:
                try:
                    return [
                        (position, payloads.load(event.get("value"), signal.types[0], "its data"))
                    ]
                except InvalidValue as error:
                    # Otherwise one mistake of a sender would stop the instance until a deploy.
                    if not self.is_replaying:
                        log.error("the workflow %s skips %s: %s", self.id, signal.title, error)
                    del events[position]
        return []

    async def _until(
        self,
        condition: Callable[[], object],
        timeout: Duration | datetime | None,
        kind: str,
        name: str,
    ) -> bool:
        if condition():
            return True
        instance = self._instance
        future = instance.loop.create_future()
        timer = None
        # A wait for a signal is stored even without a timeout, so that operators see it.
        if timeout is not None or kind == "wait":
            message: _wire.TurnCommand = {"type": kind, "number": 0, "name": name}
            if timeout is not None:
                message["at"] = millis(self._time_of(timeout))
            timer = instance.add(message, places.of_caller(), on_outcome=lambda _: _resolve(future))

        instance.conditions[future] = condition
        holds = False
        try:
            holds = await future
        finally:
            del instance.conditions[future]
            if timer:
                # The signal itself shows the runtime that a wait without a timeout is over.
                instance.journal.withdraw(timer, tell=timeout is not None or not holds)
        return bool(holds)

    def _time_of(self, timeout: Duration | datetime) -> float:
        if not isinstance(timeout, datetime):
            return self._instance.loop.now + seconds(timeout)
        if timeout.tzinfo is None:
            raise ValueError("a time needs a time zone, since workers may have different ones")
        return timeout.timestamp()


def _resolve(future: asyncio.Future[bool]) -> None:
    if not future.done():
        future.set_result(False)


def _discard(contender: Awaitable[Any]) -> None:
    """Ends a contender whose task may have been cancelled before it could begin."""
    if isinstance(contender, asyncio.Future):
        contender.cancel()
    elif isinstance(contender, Coroutine):
        contender.close()
