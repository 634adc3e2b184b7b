"""The records that both clients take and return."""

import builtins
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from outrigger._values import convert, snapshot


@dataclass(frozen=True)
class Entry[T = Any]:
    """A key of a state store with its value. `etag` is empty if the store has no etags."""

    key: str
    value: T
    etag: str


@dataclass(frozen=True)
class Event:
    """A CloudEvent. `attributes` is its whole envelope."""

    attributes: Mapping[str, Any]

    def data_as[T = Any](self, kind: builtins.type[T] | None) -> T:
        """The payload as a dataclass, a pydantic model or another type."""
        return convert(self.data, kind)

    @property
    def data(self) -> Any:
        """A copy of the payload: plain JSON, or bytes if it is binary."""
        if "data_base64" in self.attributes:
            return b64decode(self.attributes["data_base64"])
        return snapshot(self.attributes.get("data"))

    @property
    def id(self) -> str:
        """The same in all deliveries of the event."""
        return str(self.attributes["id"])

    @property
    def type(self) -> str:
        """What has happened, such as `deposited`."""
        return str(self.attributes["type"])

    @property
    def topic(self) -> str:
        """The topic that it was published to; empty if the event does not say."""
        return str(self.attributes.get("topic") or "")


class StreamEvent(Event):
    """An event of a stream."""

    @property
    def stream(self) -> str:
        """The id of its stream."""
        return str(self.attributes["subject"])

    @property
    def version(self) -> int:
        """Its number in the stream, from 1."""
        return int(self.attributes["streamversion"])


@dataclass(frozen=True)
class NewEvent:
    """An event to append. With an `id` that is unique in the stream, a retry is harmless."""

    type: str
    data: object = None
    id: str | None = None


@dataclass(frozen=True)
class Appended:
    """The `version` of the last appended event in its stream, and its `position` in the topic."""

    version: int
    position: str


@dataclass(frozen=True)
class SagaStatus:
    """An instance of a saga. It ends with the `status` `COMPLETED`, `FAILED` or `TERMINATED`."""

    id: str
    name: str
    status: str
    output: Any
    reason: str | None


@dataclass(frozen=True)
class WorkflowStatus:
    """An instance of a workflow. `status` is a word such as `RUNNING`, or `STALLED` if it is paused."""

    id: str
    name: str
    status: str
    custom_status: Any
    error: str | None
