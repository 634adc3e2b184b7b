"""Addresses, routes and responses. Nothing here does I/O."""

import json
import os
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import SplitResult, quote, urlsplit

from outrigger._errors import Conflict, LockLost, OutriggerError, Rejected, WorkflowEnded

DEFAULT_PORT = 3500
READ_BYTES = 64 * 1024
TOKEN_HEADER = "dapr-api-token"
# Other codes with 409, such as that of a pending key, are not cured by reading again.
CONFLICT_CODES = {
    "ERR_STATE_SAVE",
    "ERR_STATE_DELETE",
    "ERR_STATE_TRANSACTION",
    "ERR_STREAM_VERSION",
    "ERR_STREAM_DUPLICATE_ID",
}


def runtime_address(endpoint: str | None) -> SplitResult:
    """The address `endpoint`, or else the address that the environment names."""
    port = os.environ.get("DAPR_HTTP_PORT") or DEFAULT_PORT
    url = endpoint or os.environ.get("DAPR_HTTP_ENDPOINT") or f"http://127.0.0.1:{port}"
    address = urlsplit(url if "://" in url else f"http://{url}")
    if address.scheme not in ("http", "https") or not address.hostname:
        raise ValueError(f"the runtime's endpoint must be an HTTP or HTTPS URL, not {url!r}")
    return address


def segment(text: str) -> str:
    """Any text as one segment of a path."""
    if not text:
        raise ValueError("a key, id or name must not be empty")
    return text.replace(".", "%2E") if text in (".", "..") else quote(text, safe="")


class Encoded(bytes):
    """A body that is JSON already."""


class Route(NamedTuple):
    method: str
    path: str


@dataclass(frozen=True)
class Response:
    status: int
    headers: dict[str, str]
    content: bytes

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    def json(self) -> Any:
        return json.loads(self.content)

    def json_or_text(self) -> Any:
        """The body, which is `None` if it is empty."""
        try:
            return self.json()
        except ValueError:
            return self.content.decode(errors="replace") or None

    def error(self) -> OutriggerError:
        """The error that a failed response of the runtime stands for."""
        match self.json_or_text():
            case {"errorCode": "ERR_WORKFLOW_REQUEST_REJECTED", "message": str(message)}:
                return Rejected(message)
            case {"errorCode": str(code), "message": str(message)}:
                kind = OutriggerError
                if code == "ERR_STATE_FENCED":
                    kind = LockLost
                elif code == "ERR_WORKFLOW_ENDED":
                    kind = WorkflowEnded
                elif code in CONFLICT_CODES and self.status == HTTPStatus.CONFLICT:
                    kind = Conflict
                return kind(message, code=code, status=self.status)
            # FastAPI calls it `detail`.
            case {"message": str(message)} | {"detail": str(message)}:
                return OutriggerError(f"status {self.status}: {message}", status=self.status)
            case body:
                return OutriggerError(f"status {self.status}: {body}", status=self.status)
