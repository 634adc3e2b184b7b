"""The ways in which the function of a workflow ends."""

from dataclasses import dataclass
from enum import Enum

from outrigger import _wire
from outrigger._errors import Rejected


class Outcome(Enum):
    RETURNED = "returned"
    CONTINUED = "continued"
    REJECTED = "rejected"
    CANCELLED = "cancelled"


@dataclass(frozen=True)
class Ending:
    outcome: Outcome
    value: str | None = None
    """The result, or the input of the next run."""
    refusal: _wire.CodeError | None = None

    @property
    def undoes_work(self) -> bool:
        return self.outcome in (Outcome.REJECTED, Outcome.CANCELLED)


class Continue(BaseException):
    """Raised by `continue_as_new`. Like a cancellation, it passes `except Exception`."""

    def __init__(self, input: str) -> None:
        self.input = input


class CompensationFailed(Exception):
    pass


def refusal(message: str) -> _wire.CodeError:
    return {"type": "Rejected", "message": message}


def sole_cause(error: BaseException) -> BaseException:
    """The error that stands for those of a `TaskGroup`: a bug, if there is one, or a refusal."""
    causes = [sole_cause(inner) for inner in getattr(error, "exceptions", ())]
    bugs = [cause for cause in causes if not isinstance(cause, Rejected)]
    return (bugs or causes or [error])[0]
