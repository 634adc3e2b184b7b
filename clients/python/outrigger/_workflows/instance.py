"""One run of a workflow's code: it is given the events of each turn, and says where it stands.

The code runs until it waits after each single event. So a replay takes the same path, however
the events were grouped into turns.

A cancellation does not interrupt a step. The instance *stops*: it starts nothing new, and waits
for its running steps and children. Only then is the code interrupted, and its work undone.
"""

import asyncio
import inspect
import logging
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from typing import Any

from outrigger import _wire
from outrigger._errors import InvalidValue, Rejected
from outrigger._workflows import guard, payloads
from outrigger._workflows.definitions import Definition, Request
from outrigger._workflows.journal import MESSAGES, WORK, Command, Journal
from outrigger._workflows.loop import Loop, Task

# The usual limit of a value, for a replay without a runtime.
DEFAULT_MAX_BYTES = 4 << 20

log = logging.getLogger("outrigger")

Handlers = dict[str, tuple[Request, Callable[..., Any]]]
Ending = tuple[str, str | None, _wire.CodeError | None]
"""The outcome, the value and the error with which a run ends."""


class Continue(BaseException):
    """Raised by `continue_as_new`. Like a cancellation, it passes `except Exception`."""

    def __init__(self, input: str) -> None:
        self.input = input


class UnknownWorkflow(Exception):
    pass


class Instance:
    def __init__(
        self,
        id: str,
        run: str,
        workflows: Mapping[str, Definition],
        make_context: Callable[["Instance"], object],
    ) -> None:
        self.id = id
        self.run = run
        self.name = ""
        self.journal = Journal()
        self.loop = Loop(self._set_timer)  # type: ignore[abstract]
        self.is_replaying = True
        self.is_sealed = False
        """Set while the code must not change anything: in a query, and after `close`."""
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
        self._undoing: Task | None = None
        self._queued_updates: deque[_wire.TurnEvent] = deque()
        self._is_cancelled = False
        self._is_cancel_pending = False
        """Whether the code has yet to see the cancellation."""
        self._is_stopping = False
        self._has_stopped_for_undo = False
        self._error: BaseException | None = None
        self._outcome: Ending | None = None
        """How the function has ended. The run may still have to undo its work."""
        self._ending: Ending | None = None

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
            error = payloads.describe(self._error, _place_of(self._error))
            return {"token": token, "outcome": "raised", "error": error}

        # While it stops, nothing new begins. At its end, nothing waits for a timer.
        kinds = MESSAGES if self._is_stopping else MESSAGES + WORK if self._ending else None
        commands, withdrawn = self.journal.flush(kinds)
        outcome, value, refusal = self._ending or ("waiting", None, None)
        result: _wire.TurnResult = {"token": token, "outcome": outcome, "commands": commands}
        if withdrawn:
            result["withdrawn"] = withdrawn
        if self.new_patches:
            result["patches"], self.new_patches = self.new_patches, []
        if self.new_status is not None:
            result["status"], self.new_status = self.new_status, None
        if value is not None:
            result["value"] = value
        if refusal is not None:
            result["error"] = refusal
        if outcome == "continued":
            cancel: list[_wire.TurnEvent] = [{"type": "cancel"}] if self._is_cancel_pending else []
            result["carried"] = [*self.signals, *self._queued_updates, *cancel]
        elif self._ending and self.signals:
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
        self.is_sealed = True
        try:
            value = payloads.dump(call(), f"the answer to {query['name']}", max_bytes)
        except Exception as error:
            return {"token": token, "outcome": "raised", "error": payloads.describe(error)}
        finally:
            self.is_sealed = False
        return {"token": token, "outcome": "returned", "value": value}

    def close(self) -> None:
        self.is_sealed = True
        self.loop.close()

    def add(self, message: _wire.TurnCommand, place: str, **options: Any) -> Command:
        if self.is_sealed:
            raise RuntimeError("a query must not start anything, or wait")
        return self.journal.add(Command(message, place, **options))

    def _set_timer(self, when: float, fire: Callable[[], None]) -> Callable[[], None]:
        message: _wire.TurnCommand = {"type": "sleep", "number": 0, "name": "", "at": millis(when)}
        place = guard.place_in(inspect.currentframe())
        command = self.add(message, place, on_outcome=lambda _: fire())
        return lambda: self.journal.withdraw(command)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error

    def _apply(self, turn: _wire.WorkflowTurn) -> None:
        self.turn = turn
        self.loop.now = max(self.loop.now, turn["time"] / 1000)
        with self.loop.entered():
            for event in turn["events"]:
                self.activations += 1
                self._take(event)
                with nullcontext() if self.is_replaying else guard.guarded(self._fail):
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
        if self._error is not None and self._undoing is None:
            self._error = None
            self._outcome = self._outcome or ("cancelled", None, None)
        elif self._is_cancelled:
            return
        self._is_cancelled = True
        self._is_cancel_pending = True
        if self._outcome is None:
            self._stop()

    def _stop(self) -> None:
        self._is_stopping = True
        for command in self.journal.running():
            self.journal.withdraw(command)

    def _settle(self) -> None:
        self.loop.run_until_idle()
        while self._error is None and self._ending is None:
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
        if (
            not self._queued_updates
            or self.is_handling_update
            or self._outcome
            or self._is_stopping
        ):
            return False
        self._handler = self.loop.create_task(self._update(self._queued_updates.popleft()))
        return True

    def _interrupt(self) -> bool:
        if not self._is_stopping or self.journal.running():
            return False
        self._is_stopping = False
        self._is_cancel_pending = False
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
        if self._outcome is None or self._undoing:
            return False
        is_handling = self.is_handling_update
        if self._outcome[0] in ("returned", "continued"):
            # An update that has begun gets its answer.
            self._ending = None if is_handling else self._outcome
            return not is_handling

        # Other branches may still be at work, and may add compensations.
        if not self._has_stopped_for_undo:
            self._has_stopped_for_undo = True
            self._stop()
            return True
        if self._is_stopping or is_handling:
            return False
        self._undoing = self.loop.create_task(self._undo())
        return True

    async def _run(self, input: str | None) -> None:
        workflow = self._workflows[self.name]
        outcome: Ending
        try:
            arguments = payloads.unpack(workflow.parameters, input, "the workflow's input")
            value = await workflow.function(self._make_context(self), **arguments)
            output = payloads.dump(value, f"the result of {workflow.title}", self.max_bytes)
            outcome = ("returned", output, None)
        except Continue as continued:
            outcome = ("continued", continued.input, None)
        except GeneratorExit:
            raise
        except BaseException as raised:
            error = _sole_cause(raised)
            if isinstance(error, Rejected):
                outcome = ("rejected", None, {"type": "Rejected", "message": error.message})
            elif isinstance(error, asyncio.CancelledError) and self._is_cancelled:
                outcome = ("cancelled", None, None)
            else:
                return self._fail(error)
        self._outcome = self._outcome or outcome

    async def _update(self, update: _wire.TurnEvent) -> None:
        name = str(update.get("name"))
        reply: _wire.TurnCommand = {"type": "reply", "number": 0, "name": str(update.get("id"))}
        call = _prepare(self.updates, "update", name, update.get("value"))
        place = f"the handler of {name}"
        try:
            if callable(call):
                value = call()
                value = await value if inspect.isawaitable(value) else value
                reply["input"] = payloads.dump(value, f"the answer to {name}", self.max_bytes)
            else:
                reply["error"] = call
        except Rejected as refusal:
            reply["error"] = {"type": "Rejected", "message": refusal.message}
        except asyncio.CancelledError:
            reply["error"] = {"type": "Rejected", "message": "the workflow is being undone"}
        except Continue:
            return self._fail(RuntimeError(f"{place} must leave continue_as_new to the workflow"))
        except Exception as error:
            return self._fail(error)
        self.journal.add(Command(reply, place, compares_input=False))

    async def _undo(self) -> None:
        try:
            while self.compensations:
                await self.compensations.pop()()
        except Exception as error:
            # A refusal too: the work is not undone, so somebody has to look at it.
            return self._fail(CompensationFailed(str(error)).with_traceback(error.__traceback__))
        self._ending = self._outcome

    def _state(self) -> str:
        if self._error is not None:
            return f"the code raises {self._error!r} at {_place_of(self._error)}"
        if self._outcome is not None or self._main is None:
            function = self._workflows[self.name].function.__code__
            return f"the workflow at {function.co_filename}:{function.co_firstlineno} has ended"
        return f"the code waits at {_place_of_wait(self._main)}"


class CompensationFailed(Exception):
    pass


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


def _sole_cause(error: BaseException) -> BaseException:
    """The error that stands for those of a `TaskGroup`: a bug, if there is one, or a refusal."""
    causes = [_sole_cause(inner) for inner in getattr(error, "exceptions", ())]
    bugs = [cause for cause in causes if not isinstance(cause, Rejected)]
    return (bugs or causes or [error])[0]


def _place_of(error: BaseException) -> str | None:
    if isinstance(error, guard.NotDeterministic) and " calls " in str(error):
        return None
    frames = traceback.walk_tb(error.__traceback__)
    places = [
        f"{frame.f_code.co_filename}:{line}" for frame, line in frames if guard.is_of_app(frame)
    ]
    return places[-1] if places else None


def _place_of_wait(task: Task) -> str:
    place = "an unknown place"
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        if guard.is_of_app(frame):
            place = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        coroutine = coroutine.cr_await
    return place
