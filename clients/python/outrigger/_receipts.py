"""A receipt keeps the outcome of `once` for its duplicates. All client libraries share the form."""

from datetime import timedelta
from typing import Any

from outrigger._errors import Rejected
from outrigger._time import Duration, seconds
from outrigger._values import snapshot

PREFIX = "outrigger-receipt:"
CALL_ID_PREFIX = "outrigger-call-"
INBOX_LIFETIME = timedelta(weeks=1)
LONGEST_KEY_LIFETIME = timedelta(days=366)
# The lifetime of an idempotency key begins with the response, which is later than the commit.
MARGIN = timedelta(days=1)

Receipt = dict[str, Any]


def lifetime(id: str, key_lifetime: Duration) -> float:
    """Longer than the inbox mark, and for a call also longer than its idempotency key."""
    of_key = seconds(key_lifetime) if id.startswith(CALL_ID_PREFIX) else 0
    return max(seconds(INBOX_LIFETIME), of_key) + seconds(MARGIN)


def of_result(result: object) -> Receipt:
    return {"result": snapshot(result)}


def of_refusal(refusal: Rejected) -> Receipt:
    return {"rejected": {"status": refusal.status, "message": refusal.message}}


def outcome(receipt: Receipt) -> Any:
    """Returns the result, or raises the refusal."""
    if refusal := receipt.get("rejected"):
        raise Rejected(refusal["message"], refusal["status"])
    return receipt.get("result")
