"""What the apps with one mistake each share: plain HTTP, and a command line.

`python3 -m APP serve|scenario|check` runs one part of an app. With CORRECTED=1 it lacks its mistake.
"""

import json
import os
import sys
from http.client import HTTPConnection

CORRECTED = bool(os.environ.get("CORRECTED"))
STATE = "/v1.0/state/statestore"


def send(method, path, body=None, headers=None):
    """Returns the JSON of the response and its ETag. Raises OSError for an error."""
    connection = HTTPConnection("127.0.0.1", int(os.environ["DAPR_HTTP_PORT"]))
    content = None if body is None else json.dumps(body).encode()
    connection.request(
        method, path, content, {"Content-Type": "application/json", **(headers or {})}
    )
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        raise OSError(f"{method} {path}: {response.status} {content}")
    return json.loads(content or "null"), response.headers["ETag"]


def get(key):
    return send("GET", f"{STATE}/{key}")[0]


def save(key, value):
    send("POST", STATE, [{"key": key, "value": value}])


def upsert(key, value, **more):
    return {"operation": "upsert", "request": {"key": key, "value": value, **more}}


def commit(*operations, inbox_id=""):
    send(
        "POST",
        f"{STATE}/transaction",
        {"operations": operations, "metadata": {"inboxId": inbox_id}},
    )


def add(key, amount, inbox_id=""):
    """Adds to a number without losing an update, and only once for an inbox id."""
    value, etag = send("GET", f"{STATE}/{key}")
    commit(
        upsert(key, (value or 0) + amount, etag=etag, options={"concurrency": "first-write"}),
        inbox_id=inbox_id,
    )


def publish(topic, data):
    send("POST", f"/v1.0/publish/pubsub/{topic}", data)


def call(app, path, body, headers=None):
    return send("POST", f"/v1.0/invoke/{app}/method/{path}", body, headers)[0]


def expect(holds, otherwise):
    if not holds:
        sys.exit(otherwise)


def order_once():
    publish("orders", {"cents": 1990})


def charged_once():
    charged = get("charged") or 0
    expect(charged == 1990, f"charged {charged}, expected 1990")


def server(routes=(), topics=()):
    """Each route and topic has the name of its function."""

    def serve():
        from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

        handlers = {f"/{handler.__name__}": handler for handler in (*routes, *topics)}
        subscriptions = [
            {"pubsubname": "pubsub", "topic": it.__name__, "route": f"/{it.__name__}"}
            for it in topics
        ]

        class Handler(BaseHTTPRequestHandler):
            def respond(self, status, body):
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

            def do_GET(self):
                self.respond(200, subscriptions if self.path == "/dapr/subscribe" else {})

            def do_POST(self):
                try:
                    handlers[self.path](
                        json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                    )
                except (OSError, TypeError) as error:
                    self.respond(500, str(error))
                else:
                    self.respond(200, {})

        ThreadingHTTPServer(("127.0.0.1", 0), Handler).serve_forever()

    return serve


def main(serve, scenario=order_once, check=charged_once):
    {"serve": serve, "scenario": scenario, "check": check}[sys.argv[1]]()
