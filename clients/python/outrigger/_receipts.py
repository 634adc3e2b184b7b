"""A receipt keeps the outcome of `once` for its duplicates. All client libraries share the form."""

from typing import Any

from outrigger._errors import Rejected
from outrigger._values import snapshot

# The runtime lets such a key expire with its inbox id.
PREFIX = "outrigger-receipt:"

Receipt = dict[str, Any]


def of_result(result: object) -> Receipt:
    return {"result": snapshot(result)}


def of_refusal(refusal: Rejected) -> Receipt:
    return {"rejected": {"status": refusal.status, "message": refusal.message}}


def outcome(receipt: Receipt) -> Any:
    """Returns the result, or raises the refusal."""
    if refusal := receipt.get("rejected"):
        raise Rejected(refusal["message"], refusal["status"])
    return receipt.get("result")
