"""What the code of a step can find out and report while it runs."""

from contextvars import ContextVar
from typing import Any

from outrigger import _wire
from outrigger._errors import StepCancelled
from outrigger._workflows import payloads


class RunningStep:
    """One attempt of a step."""

    def __init__(self, item: _wire.StepItem, max_bytes: int, clients: tuple[Any, Any]) -> None:
        self.key = item["key"]
        """An idempotency key, which is the same for all attempts of this step."""
        self.workflow_id = item["instance"]
        """The id of the instance that the step is of."""
        self._token = item["token"]
        self._max_bytes = max_bytes
        self._client, self._async_client = clients
        self._progress: str | None = None
        self._has_beaten = False
        self._is_cancelled = False

    def heartbeat(self, progress: object = None) -> None:
        """Shows that the step is alive, and keeps `progress` for its next attempt.

        It does not wait, so call it as often as you like. Raises `StepCancelled` once the attempt
        has timed out, or its workflow has been cancelled.
        """
        if self._is_cancelled:
            raise StepCancelled("the workflow no longer waits for this attempt")
        if progress is not None:
            self._progress = payloads.dump(progress, "the progress", self._max_bytes)
        self._has_beaten = True

    def progress[T = Any](self, kind: type[T] | None = None) -> T | None:
        """The last progress of an earlier attempt, if the step has a `heartbeat_timeout`.

        The last moments before a crash may be missing from it.
        """
        if self._progress is None:
            return None
        loaded: T = payloads.load(self._progress, kind or Any, "the progress")
        return loaded


running: ContextVar[RunningStep] = ContextVar("outrigger.step")


def current_step() -> RunningStep:
    """The attempt that the calling code runs in."""
    try:
        return running.get()
    except LookupError:
        raise RuntimeError("current_step() works only inside a step") from None
