"""Puts the options of writes and events into the form that the runtime reads."""

import math

from outrigger import _wire
from outrigger._time import Duration, seconds, with_unit
from outrigger._values import snapshot


def item(key: str, value: object, ttl: Duration | None = None) -> _wire.SaveStateItem:
    written: _wire.SaveStateItem = {"key": key, "value": snapshot(value)}
    if ttl is not None:
        # The runtime would keep such a value for ever.
        if seconds(ttl) <= 0:
            raise ValueError("a ttl must be positive")
        written["metadata"] = {"ttlInSeconds": str(math.ceil(seconds(ttl)))}
    return written


def guard(etag: str | None) -> _wire.SaveStateItem:
    """The condition that a key still has `etag`, or with `None` that it is still absent."""
    # After first-write, Redis would refuse all writes to the key that have no etag.
    if etag is None:
        return {"options": {"concurrency": "if-absent"}}
    return {"etag": required(etag, "the etag, which not every store has,")}


def required(text: str, what: str) -> str:
    """Refuses an empty id or etag, which the runtime would take for none."""
    if not text:
        raise ValueError(f"{what} must not be empty")
    return text


def event_metadata(partition_key: str | None, delay: Duration | None) -> dict[str, str]:
    metadata = {}
    if partition_key is not None:
        metadata["partitionKey"] = partition_key
    if delay is not None:
        metadata["deliverAfter"] = with_unit(delay)
    return metadata


def as_query(metadata: dict[str, str]) -> dict[str, str]:
    return {f"metadata.{name}": value for name, value in metadata.items()}
