"""One run of a workflow's code: it is given the events of each turn, and says where it stands.

The code runs until it waits after each single event. So a replay takes the same path, however
the events were grouped into turns.

A cancellation does not interrupt a step. The instance *stops*: it starts nothing new, and waits
for its running steps and children. Only then is the code interrupted, and its work undone.
"""

import asyncio
import inspect
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from enum import Enum, auto
from typing import Any

from outrigger import _wire
from outrigger._errors import InvalidValue, Rejected
from outrigger._workflows import guard, payloads, places
from outrigger._workflows.definitions import Definition, Request
from outrigger._workflows.endings import (
    CompensationFailed,
    Continue,
    Ending,
    Outcome,
    refusal,
    sole_cause,
)
from outrigger._workflows.journal import MESSAGES, WORK, Command, Journal
from outrigger._workflows.loop import Loop, Task

# The usual limit of a value, for a replay without a runtime.
DEFAULT_MAX_BYTES = 4 << 20

log = logging.getLogger("outrigger")

Handlers = dict[str, tuple[Request, Callable[..., Any]]]


class Cancellation(Enum):
    NONE = auto()
    PENDING = auto()
    """It has arrived, and the code has yet to see it."""
    DELIVERED = auto()


class Undo(Enum):
    NOT_BEGUN = auto()
    PREPARING = auto()
    """The function has ended. Its other branches are stopped, and may still add compensations."""
    COMPENSATING = auto()


class UnknownWorkflow(Exception):
    pass


class Instance:
    def __init__(
        self,
        id: str,
        run: str,
        workflows: Mapping[str, Definition],
        make_context: Callable[[Instance], object],
    ) -> None:
        self.id = id
        self.run = run
        self.name = ""
        self.journal = Journal()
        self.loop = Loop(self._set_timer)  # type: ignore[abstract]
        self.is_replaying = True
        self.max_bytes = DEFAULT_MAX_BYTES
        self.turn: _wire.WorkflowTurn = {"time": 0, "events": [], "commands": []}
        self.activations = 0

        self.signals: list[_wire.TurnEvent] = []
        self.conditions: dict[asyncio.Future[bool], Callable[[], object]] = {}
        self.queries: Handlers = {}
        self.updates: Handlers = {}
        self.compensations: list[Callable[[], Awaitable[object]]] = []
        self.new_patches: list[str] = []
        self.new_status: str | None = None

        self._workflows = workflows
        self._make_context = make_context
        self._main: Task | None = None
        self._handler: Task | None = None
        self._queued_updates: deque[_wire.TurnEvent] = deque()
        self._is_answering = False
        self._is_closed = False

        self._cancellation = Cancellation.NONE
        self._undo = Undo.NOT_BEGUN
        self._is_stopping = False
        """Whether the code is interrupted as soon as no step and no child runs."""
        self._error: BaseException | None = None
        self._function_ending: Ending | None = None
        self._run_ending: Ending | None = None
        """The same, once updates have their answers and any work has been undone."""

    def replay(self, turns: list[_wire.WorkflowTurn], max_bytes: int = DEFAULT_MAX_BYTES) -> None:
        """Raises `Diverged` or `UnknownWorkflow`."""
        for turn in turns:
            # The limit may have been higher when the turn was stored.
            stored = [len(command.get("input") or "") for command in turn["commands"]]
            self.max_bytes = max([max_bytes, *stored])
            self._apply(turn)
            self.journal.match(turn["commands"], self._state)
            self.new_patches.clear()
            self.new_status = None

    def advance(self, turn: _wire.WorkflowTurn, max_bytes: int) -> None:
        self.is_replaying = False
        self.max_bytes = max_bytes
        try:
            self._apply(turn)
        finally:
            self.is_replaying = True

    def result(self, token: str) -> _wire.TurnResult:
        """Ends the turn that `advance` has run."""
        if self._error is not None:
            error = payloads.describe(self._error, self._place_to_add(self._error))
            return {"token": token, "outcome": "raised", "error": error}

        ending = self._run_ending
        # While it stops, nothing new begins. At its end, nothing waits for a timer.
        kinds = MESSAGES if self._is_stopping else MESSAGES + WORK if ending else None
        commands, withdrawn = self.journal.flush(kinds)
        outcome = ending.outcome.value if ending else "waiting"
        result: _wire.TurnResult = {"token": token, "outcome": outcome, "commands": commands}
        if withdrawn:
            result["withdrawn"] = withdrawn
        if self.new_patches:
            result["patches"], self.new_patches = self.new_patches, []
        if self.new_status is not None:
            result["status"], self.new_status = self.new_status, None
        if ending is None:
            return result

        if ending.value is not None:
            result["value"] = ending.value
        if ending.refusal is not None:
            result["error"] = ending.refusal
        if ending.outcome is Outcome.CONTINUED:
            result["carried"] = [*self.signals, *self._queued_updates]
            if self._cancellation is Cancellation.PENDING:
                result["carried"].append({"type": "cancel"})
        elif self.signals:
            names = ", ".join(sorted({str(signal.get("name")) for signal in self.signals}))
            log.warning("the workflow %s has ended without taking signals: %s", self.id, names)
        return result

    @property
    def error(self) -> BaseException | None:
        """What pauses the instance, if anything does."""
        return self._error

    @property
    def is_handling_update(self) -> bool:
        return self._handler is not None and not self._handler.done()

    def answer(self, token: str, query: _wire.WorkflowQuery, max_bytes: int) -> _wire.TurnResult:
        call = _prepare(self.queries, "query", query["name"], query.get("input"))
        if not callable(call):
            return {"token": token, "outcome": "raised", "error": call}
        self._is_answering = True
        try:
            value = payloads.dump(call(), f"the answer to {query['name']}", max_bytes)
        except Exception as error:
            return {"token": token, "outcome": "raised", "error": payloads.describe(error)}
        finally:
            self._is_answering = False
        return {"token": token, "outcome": "returned", "value": value}

    def close(self) -> None:
        self._is_closed = True
        # Until its end, the run may still take the errors of its steps, here or on another worker.
        self.loop.is_quiet = self._run_ending is None
        # This runs `finally` blocks, which must have no effect.
        with guard.guarded(lambda _: None):
            self.loop.close()

    def check_may_change(self) -> None:
        if self._is_closed:
            # The one error that neither `except Exception` nor a finalizer sees as a failure.
            raise GeneratorExit
        if self._is_answering:
            raise RuntimeError("a query must only read: it cannot start, change or draw anything")

    def add(self, message: _wire.TurnCommand, place: str, **options: Any) -> Command:
        self.check_may_change()
        return self.journal.add(Command(message, place, **options))

    def _set_timer(self, when: float, fire: Callable[[], None]) -> Callable[[], None]:
        message: _wire.TurnCommand = {"type": "sleep", "number": 0, "name": "", "at": millis(when)}
        command = self.add(message, places.of_caller(), on_outcome=lambda _: fire())
        return lambda: self.journal.withdraw(command)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error

    def _apply(self, turn: _wire.WorkflowTurn) -> None:
        self.turn = turn
        self.loop.now = max(self.loop.now, turn["time"] / 1000)
        # A cancellation may have given up code that the guard had stopped. It must stop there again.
        is_guarded = not self.is_replaying or any(one["type"] == "cancel" for one in turn["events"])
        with self.loop.entered():
            for event in turn["events"]:
                self.activations += 1
                with guard.guarded(self._fail) if is_guarded else nullcontext():
                    self._take(event)
                    self._settle()

    def _take(self, event: _wire.TurnEvent) -> None:
        match event["type"]:
            case "start":
                self.name = str(event.get("name"))
                if self.name not in self._workflows:
                    raise UnknownWorkflow(f"no workflow is called {self.name}")
                self._main = self.loop.create_task(self._run(event.get("value")))
            case "done" | "failed":
                command = self.journal.close(event.get("number") or 0)
                # Such a failure is probably the stop's own doing. The interruption follows.
                if command and self._is_stopping and event["type"] == "failed":
                    command.on_outcome = None
                    self.journal.add(command)
                elif command and command.on_outcome:
                    command.on_outcome(event)
            case "signal":
                self.signals.append(event)
            case "update":
                self._queued_updates.append(event)
            case "cancel":
                self._cancel()

    def _cancel(self) -> None:
        # An operator gives up a paused instance like this. A failed compensation is never skipped.
        if self._error is not None and self._undo is not Undo.COMPENSATING:
            self._error = None
            self._function_ending = self._function_ending or Ending(Outcome.CANCELLED)
        elif self._cancellation is not Cancellation.NONE:
            return
        self._cancellation = Cancellation.PENDING
        if self._function_ending is None:
            self._stop()

    def _stop(self) -> None:
        self._is_stopping = True
        for command in self.journal.running():
            self.journal.withdraw(command)

    def _settle(self) -> None:
        self.loop.run_until_idle()
        while self._error is None and self._run_ending is None:
            if not (self._wake() or self._handle_update() or self._end() or self._interrupt()):
                return
            self.loop.run_until_idle()

    def _wake(self) -> bool:
        """Wakes one waiter, since what it does may end the condition of the next."""
        for future, condition in self.conditions.items():
            try:
                if future.done() or not condition():
                    continue
                future.set_result(True)
            except Exception as error:
                future.set_exception(error)
            return True
        return False

    def _handle_update(self) -> bool:
        takes_updates = not (self.is_handling_update or self._function_ending or self._is_stopping)
        if not (takes_updates and self._queued_updates):
            return False
        update = self._queued_updates.popleft()
        name = str(update.get("name"))
        reply: _wire.TurnCommand = {"type": "reply", "number": 0, "name": str(update.get("id"))}
        call = _prepare(self.updates, "update", name, update.get("value"))
        if callable(call):
            self._handler = self.loop.create_task(self._update(name, call, reply))
        elif not self.is_replaying:
            # The history leaves this answer out, and mostly the update too. So it gets no task,
            # which would change the numbers of later ones.
            self.journal.add(Command(reply | {"error": call}, places.UNKNOWN))
        return True

    def _interrupt(self) -> bool:
        if not self._is_stopping or self.journal.running():
            return False
        self._is_stopping = False
        if self._cancellation is Cancellation.PENDING:
            self._cancellation = Cancellation.DELIVERED
        pending = self.journal.pending()
        waiters = list(self.conditions)

        # The tasks pass this on to what they wait for, as usual in asyncio.
        for task in filter(None, [self._main, self._handler]):
            task.cancel()
        self.loop.run_until_idle()
        for command in pending:
            self.journal.withdraw(command)
            if command.on_interrupt:
                command.on_interrupt()
        for waiter in waiters:
            waiter.cancel()
        return True

    def _end(self) -> bool:
        """Takes the next step from the end of the function to that of the run, if it can."""
        ending = self._function_ending
        if ending is None or self._undo is Undo.COMPENSATING:
            return False
        if ending.undoes_work and self._undo is Undo.NOT_BEGUN:
            self._undo = Undo.PREPARING
            self._stop()
        elif self.is_handling_update:
            # An update that has begun gets its answer.
            return False
        elif not ending.undoes_work:
            self._run_ending = ending
        elif self._is_stopping:
            return False
        else:
            self._undo = Undo.COMPENSATING
            self.loop.create_task(self._compensate())
        return True

    async def _run(self, input: str | None) -> None:
        workflow = self._workflows[self.name]
        try:
            arguments = payloads.unpack(workflow.parameters, input, "the workflow's input")
            value = await workflow.function(self._make_context(self), **arguments)
            output = payloads.dump(value, f"the result of {workflow.title}", self.max_bytes)
            ending = Ending(Outcome.RETURNED, output)
        except BaseException as raised:
            match sole_cause(raised):
                case Continue() as continued:
                    ending = Ending(Outcome.CONTINUED, continued.input)
                case Rejected() as rejected:
                    ending = Ending(Outcome.REJECTED, refusal=refusal(rejected.message))
                case asyncio.CancelledError() if self._cancellation is not Cancellation.NONE:
                    ending = Ending(Outcome.CANCELLED)
                case error:
                    return self._fail(error)
        self._function_ending = self._function_ending or ending

    async def _update(self, name: str, call: Callable[[], Any], reply: _wire.TurnCommand) -> None:
        place = f"the handler of {name}"
        try:
            value = call()
            value = await value if inspect.isawaitable(value) else value
            reply["input"] = payloads.dump(value, f"the answer to {name}", self.max_bytes)
        except BaseException as raised:
            match sole_cause(raised):
                case Rejected() as rejected:
                    reply["error"] = refusal(rejected.message)
                case asyncio.CancelledError():
                    reply["error"] = refusal("the workflow is being undone")
                case Continue():
                    mistake = f"{place} must leave continue_as_new to the workflow"
                    return self._fail(RuntimeError(mistake))
                case error:
                    return self._fail(error)
        self.journal.add(Command(reply, place, compares_input=False))

    async def _compensate(self) -> None:
        try:
            while self.compensations:
                await self.compensations.pop()()
        except Exception as error:
            # A refusal too: the work is not undone, so somebody has to look at it.
            return self._fail(CompensationFailed(str(error)).with_traceback(error.__traceback__))
        self._run_ending = self._function_ending

    def _state(self) -> str:
        if self._error is not None:
            place = self._place_to_add(self._error)
            return f"the code raises {self._error!r}" + (f" at {place}" if place else "")
        if self._function_ending is not None or self._main is None:
            return f"the workflow at {self._place_of_function()} has ended"
        return f"the code waits at {places.of_wait(self._main)}"

    def _place_to_add(self, error: BaseException) -> str | None:
        """Where `error` was raised, unless its message says so itself."""
        if isinstance(error, guard.Mistake) and error.place:
            return None
        return places.of_error(error) or self._place_of_function()

    def _place_of_function(self) -> str:
        return places.of_function(self._workflows[self.name].function)


def millis(seconds: float) -> int:
    return max(0, round(seconds * 1000))


def _prepare(
    handlers: Handlers, noun: str, name: str, input: str | None
) -> Callable[[], Any] | _wire.CodeError:
    """The call of a handler, or the error for a request that no handler can take."""
    if name not in handlers:
        known = ", ".join(handlers) or "none"
        message = f"the workflow has no handler for the {noun} {name}; it has: {known}"
        return {"type": "Unhandled", "message": message}
    request, handler = handlers[name]
    try:
        arguments = payloads.unpack(request.parameters, input, f"the input of {request.title}")
    except InvalidValue as error:
        return {"type": "Unhandled", "message": error.message}
    return lambda: handler(*arguments.values())
