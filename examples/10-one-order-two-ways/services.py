"""The three services: handlers that the saga calls, and reactions to each other's events."""

import json
import os
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

APP = os.environ["APP_ID"]
RUNTIME = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}"
LIMIT = 10_000

# For each service: from an event, and what the service last did with that order, to what it does now.
REACTIONS: dict[str, dict[tuple[str, str | None], str]] = {
    "stock": {
        ("placed", None): "reserved",
        ("cancelled", "reserved"): "released",
        ("cancelled", None): "closed",
    },
    "pay": {
        ("reserved", None): "charged",
        ("cancelled", "charged"): "refunded",
        ("cancelled", None): "closed",
    },
    "shop": {
        ("charged", "placed"): "confirmed",
        ("declined", "placed"): "cancelled",
        ("deadline", "placed"): "cancelled",
    },
}
seen: dict[str, dict[str, Any]] = {}


def ask(path: str, body: Any = None, baggage: str = "") -> tuple[Any, str | None]:
    """Sends a request to the runtime, and returns the answer and its etag."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(RUNTIME + path, data, {"baggage": baggage} if baggage else {})
    with urllib.request.urlopen(request) as response:
        return json.loads(response.read() or "null"), response.headers["etag"]


def change(key: str, order: dict[str, Any], etag: str | None = None, **metadata: str) -> Any:
    """The operation that stores an order unless it has changed. The outbox publishes it."""
    metadata["contentType"] = "application/json"
    request = {"key": key, "value": order, "etag": etag, "metadata": metadata}
    return {"operation": "upsert", "request": request | {"options": {"concurrency": "first-write"}}}


def react(event: dict[str, Any], baggage: str) -> None:
    seen[event["id"]] = event
    order = event["data"]
    known, etag = ask(f"/v1.0/state/statestore/{order['id']}")
    stage = REACTIONS[APP].get((order["stage"], known and known["stage"]))
    if stage == "charged" and order["cents"] > LIMIT:
        stage = "declined"
    if stage and not (stage == "charged" and order.get("hangs")):
        operation = change(order["id"], order | {"stage": stage}, etag)
        transaction = {"operations": [operation], "metadata": {"inboxId": event["id"]}}
        ask("/v1.0/state/statestore/transaction", transaction, baggage)


class Service(BaseHTTPRequestHandler):
    def answer(self, status: int, body: Any) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_GET(self) -> None:
        self.answer(404, None)

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path == "/events":
            react(body, self.headers.get("baggage", ""))
            self.answer(200, {"status": "SUCCESS"})
        elif self.path == "/charge" and body["cents"] > LIMIT:
            self.answer(402, "over the limit")
        else:
            ask("/v1.0/state/statestore", [{"key": body["id"], "value": self.path[1:]}])
            self.answer(200, None)

    def log_message(self, format: str, *arguments: Any) -> None:
        pass


server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["APP_PORT"])), Service)
if __name__ == "__main__":
    server.serve_forever()
