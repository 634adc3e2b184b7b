"""Accounts as streams of events, and a view of their balances that is rebuilt."""

import json
import os
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

ACCOUNTS = "/v1.0-alpha1/streams/pubsub/accounts"
PROJECTION = "/v1.0-alpha1/projections/pubsub/accounts/bank"
RUNTIME = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}"


def ask(method: str, path: str, body: Any = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(RUNTIME + path, data, method=method)
    with urllib.request.urlopen(request) as response:
        return json.loads(response.read() or "null")


def book(account: str, cents: int) -> str:
    """Decides by the account's events, and appends only if there is no newer one."""
    page = ask("GET", f"{ACCOUNTS}/{account}")
    if sum(event["data"] for event in page["events"]) + cents < 0:
        print(f"{account}: {cents} is refused")
        return ""
    append = {"expectedVersion": page["version"], "events": [{"type": "booked", "data": cents}]}
    return str(ask("POST", f"{ACCOUNTS}/{account}", append)["position"])


def project(event: dict[str, Any]) -> None:
    """The view has the version that it includes, so an event that comes again changes nothing."""
    account, version = event["subject"], event["streamversion"]
    view = ask("GET", f"/v1.0/state/balances/{account}") or {"version": 0, "cents": 0}
    if event["type"] == "outrigger.stream.deleted":
        ask("DELETE", f"/v1.0/state/balances/{account}")
    elif version > view["version"]:
        view = {"version": version, "cents": view["cents"] + event["data"]}
        ask("POST", "/v1.0/state/balances", [{"key": account, "value": view}])


class Projection(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_error(404)

    def do_POST(self) -> None:
        project(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *arguments: Any) -> None:
        pass


def show(title: str, positions: list[str]) -> None:
    for position in filter(None, positions):
        ask("GET", f"{PROJECTION}?reached={position}&waitInSeconds=30")
    query = {"sort": [{"key": "cents", "order": "DESC"}]}
    found = ask("POST", "/v1.0-alpha1/state/balances/query", query) or {"results": []}
    print(f"{title}:", {row["key"]: row["data"]["cents"] for row in found["results"]})


server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["APP_PORT"])), Projection)
threading.Thread(target=server.serve_forever, daemon=True).start()
positions = [book("ada", 500), book("bob", 900), book("ada", -200), book("ada", -400)]
show("balances", positions)
print("ada at version 1:", ask("GET", f"{ACCOUNTS}/ada?to=1")["events"][0]["data"])
for item in ask("GET", "/v1.0-alpha1/state/balances")["items"]:
    ask("DELETE", f"/v1.0/state/balances/{item['key']}")
show("deleted", [])
ask("POST", f"{PROJECTION}/rebuild")
show("rebuilt", positions)
