"""A step or a child as its workflow sees it: a future, and the commands that lead to its result."""

from collections.abc import Callable

from outrigger import _wire
from outrigger._errors import InvalidValue, Rejected, StepFailed
from outrigger._workflows import payloads
from outrigger._workflows.definitions import Definition, Retry, Step
from outrigger._workflows.instance import Instance, millis
from outrigger._workflows.journal import BACKOFF, Command


class Work:
    """A step with its attempts, or a child workflow, until its future is done."""

    def __init__(
        self,
        instance: Instance,
        definition: Definition,
        message: _wire.TurnCommand,
        retry: Retry | None,
        place: str,
    ) -> None:
        self.future = instance.loop.create_future()
        self._instance = instance
        self._definition = definition
        self._message = message
        self._retry = retry
        self._place = place
        self._attempts = 0
        self._attempt()
        self.future.add_done_callback(lambda _: instance.journal.withdraw(self._command))

    def _ask(self, message: _wire.TurnCommand, then: Callable[[_wire.TurnEvent], None]) -> None:
        is_lenient = (
            isinstance(self._definition, Step) and not self._definition.options.compare_input
        )
        self._command: Command = self._instance.add(
            message,
            self._place,
            on_outcome=then,
            on_interrupt=self.future.cancel,
            compares_input=not is_lenient,
        )

    def _attempt(self, timer: object = None) -> None:
        self._attempts += 1
        self._ask(self._message.copy(), self._end)

    def _end(self, event: _wire.TurnEvent) -> None:
        title = self._definition.title
        error = event.get("error")
        if self.future.done():
            return
        if error is None:
            try:
                kind = self._definition.result_type
                self.future.set_result(
                    payloads.load(event.get("value"), kind, f"the result of {title}")
                )
            except InvalidValue as misfit:
                self.future.set_exception(misfit)
        elif self._retry and self._is_retried(event, error, self._retry):
            key = self._message["id"] = str(event.get("id"))
            at = millis(self._instance.loop.now + self._retry.pause_after(self._attempts))
            self._ask({"type": BACKOFF, "number": 0, "name": key, "at": at}, self._attempt)
        elif error["type"] == "Rejected":
            self.future.set_exception(Rejected(error["message"]))
        else:
            message = f"{title} has failed with {error['type']}: {error['message']}"
            self.future.set_exception(StepFailed(message, error["type"]))

    def _is_retried(self, event: _wire.TurnEvent, error: _wire.CodeError, retry: Retry) -> bool:
        # A replay follows the history, so a deploy may change the policy.
        if self._instance.is_replaying:
            pause = (BACKOFF, event.get("id"))
            return any(
                (one["type"], one.get("name")) == pause for one in self._instance.turn["commands"]
            )
        return not error.get("permanent") and self._attempts < retry.attempts
