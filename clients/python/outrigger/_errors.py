"""The errors of the library."""

from typing import Any

# The runtime does not store these either, since a retry with the same key may succeed.
TEMPORARY_STATUSES = {401, 403, 408, 425, 429, 431}


class OutriggerError(Exception):
    """The base of all errors.

    `code` is the runtime's `errorCode`, and `status` the HTTP status, where there is one.
    If a write fails without a status or with a 5xx, it may have happened nevertheless.
    """

    def __init__(self, message: str, *, code: str | None = None, status: int | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.status = status


class Conflict(OutriggerError):
    """Another writer came first. Nothing was changed."""


class TimedOut(OutriggerError):
    """A timeout or the deadline has passed. What was waited for may still happen."""


class LockLost(OutriggerError):
    """The lock may have another holder by now."""


class LockTimeout(OutriggerError):
    """The lock did not become free in time."""


class SagaFailed(OutriggerError):
    """The saga was compensated or terminated. `message` is the reason."""


class CallFailed(OutriggerError):
    """A call got a `status` other than 2xx. `body` is the JSON or text of the response."""

    def __init__(
        self, message: str, *, code: str | None = None, status: int | None = None, body: Any = None
    ) -> None:
        super().__init__(message, code=code, status=status)
        self.body = body


class Rejected(OutriggerError):
    """Raise this to refuse a request for a business reason. The transaction has no effect."""

    status: int

    def __init__(self, message: str, status: int = 422) -> None:
        if not 400 <= status < 500:
            raise ValueError(f"a refusal needs a 4xx status, not {status}")
        super().__init__(message, status=status)

    @property
    def is_final(self) -> bool:
        """False for a status such as 429, after which a retry runs the handler again."""
        return self.status not in TEMPORARY_STATUSES


class StepFailed(OutriggerError):
    """A step has used up its attempts, or a child workflow has failed. `cause` is the error's type.

    A workflow that does not catch this pauses until it is retried or cancelled.
    """

    def __init__(self, message: str, cause: str = "") -> None:
        super().__init__(message)
        self.cause = cause


class StepCancelled(OutriggerError):
    """Raised by a heartbeat: nothing waits for this attempt any longer."""


class InvalidValue(OutriggerError, ValueError):
    """A value of a workflow cannot be written as JSON, is too large, or does not fit its type."""


class WorkflowFailed(OutriggerError):
    """The instance was cancelled or terminated, or has failed with an error."""


class WorkflowEnded(OutriggerError):
    """The instance has ended, and has not handled the signal or the update."""
