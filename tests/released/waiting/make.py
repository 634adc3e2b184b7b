"""Makes the files beside this one: `.tools/python/bin/python make.py /path/to/outrigger`. See README.md."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from dapr.clients import DaprClient
from dapr.clients.grpc._jobs import Job
from google.protobuf.any_pb2 import Any as AnyMessage

BINARY = str(pathlib.Path(sys.argv[1]).resolve())
HERE = pathlib.Path(__file__).resolve().parent
# The HTTP ports of two runtimes of one app, the second in a namespace. gRPC and metrics have the next two.
SHOP, PROD = 21710, 21720
# What is due after this many seconds is still waiting when the runtimes are killed.
SOON = 60
WORKFLOWS = "/v1.0/workflows/dapr"
calls: list[str] = []


class App(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        calls.append(f"{self.command} {self.path}")
        subscriptions = [{"pubsubname": "pubsub", "topic": "later", "route": "/on/later"}]
        body = json.dumps(subscriptions if self.path == "/dapr/subscribe" else {}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_OPTIONS = answer

    def log_message(self, *_: Any) -> None:
        pass


def send(port: int, path: str, body: Any = None, method: str = "POST") -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json"}
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, headers, method=method)
    with urllib.request.urlopen(request, timeout=10) as answer:
        return json.loads(answer.read() or "null")


def until(what: str, holds: Callable[[], bool]) -> None:
    for _ in range(600):
        with contextlib.suppress(OSError):
            if holds():
                return
        time.sleep(0.1)
    sys.exit(f"waited in vain for {what}")


def spawn(command: list[str], **environment: str) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(command, env=os.environ | environment, cwd=folder)
    cleanup.callback(kill, process)
    return process


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


def runtime(port: int, flags: list[str], **environment: str) -> subprocess.Popen[bytes]:
    ports = [f"--dapr-http-port={port}", f"--dapr-grpc-port={port + 1}", f"--metrics-port={port + 2}"]
    process = spawn([BINARY, "sidecar", "--app-id=shop", "--data-dir=data", *ports, *flags], **environment)
    until("a runtime", lambda: send(port, "/v1.0/healthz", method="GET") is None)
    return process


def worker(port: int, version: str) -> subprocess.Popen[bytes]:
    ports = {"DAPR_HTTP_PORT": str(port), "DAPR_GRPC_PORT": str(port + 1)}
    command = [sys.executable, str(HERE / "worker.py")]
    return spawn(command, JOURNAL=str(journal), HANGS="slow", VERSION=version, **ports)


def start(port: int, instance: str, waits_for: str | int, workflow: str = "waits") -> None:
    send(port, f"{WORKFLOWS}/{workflow}/start?instanceID={instance}", waits_for)


def status(instance: str) -> str:
    return str(send(SHOP, f"{WORKFLOWS}/{instance}", method="GET")["runtimeStatus"])


def workflows() -> None:
    first, in_namespace = worker(SHOP, "v1"), worker(PROD, "v1")
    waiting: dict[str, str | int] = {"event": "event", "suspended": "event", "parent": "child", "ended": 0}
    waiting |= {"in-flight": "activity", "timer": SOON, "far-timer": 100 * 365 * 86_400}
    for instance, waits_for in waiting.items():
        start(SHOP, instance, waits_for)
    start(SHOP, "stalled", "event", "versioned")
    start(PROD, "prod-timer", SOON)
    start(PROD, "prod-parent", "child")
    until("the first steps", lambda: journal.read_text().count("before") >= 12 and status("ended") == "COMPLETED")
    time.sleep(2)
    send(SHOP, f"{WORKFLOWS}/suspended/pause")
    send(SHOP, f"{WORKFLOWS}/suspended/raiseEvent/go", "while suspended")
    kill(first)
    second = worker(SHOP, "v2")
    send(SHOP, f"{WORKFLOWS}/stalled/raiseEvent/go", "while stalled")
    until("a stall", lambda: status("stalled") == "STALLED")
    kill(second)
    kill(in_namespace)
    time.sleep(1)
    start(SHOP, "pending", 0)


def jobs() -> None:
    due = {"dueTime": f"{SOON}s"}
    for name, job in {
        "one-shot": due | {"data": {"report": "sales", "pages": [1, 2]}},
        "recurring": due | {"schedule": "@every 1s", "repeats": 2, "data": "again"},
        "half-done": {"dueTime": "1s", "schedule": f"@every {SOON}s", "repeats": 2, "data": 2},
        "expired": due | {"ttl": f"{SOON + 1}s"},
        "far": {"dueTime": "2126-01-01T00:00:00Z", "schedule": "@yearly", "data": {"for": "the heirs"}},
    }.items():
        send(SHOP, f"/v1.0-alpha1/jobs/{name}", job)
    with DaprClient(f"127.0.0.1:{SHOP + 1}") as dapr:
        dapr.schedule_job(Job("over-grpc", due_time=f"{SOON}s", data=AnyMessage(value=b'{"by":"grpc"}')))
    until("a job and a tick", lambda: "POST /tick" in calls and any("done" in call for call in calls))


def events() -> datetime:
    publish = "/v1.0/publish/pubsub/later?metadata."
    for number in range(3):
        send(SHOP, f"{publish}deliverAfter={SOON}s&metadata.partitionKey=k", number)
    far = datetime.now(UTC).replace(microsecond=0) + timedelta(days=364)
    send(SHOP, f"{publish}deliverAt={far:%Y-%m-%dT%H:%M:%SZ}", "far")
    return far


with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as cleanup:
    folder = pathlib.Path(name)
    journal = folder / "journal"
    journal.touch()
    os.environ["DAPR_HTTP_PORT"] = str(SHOP)
    app = ThreadingHTTPServer(("127.0.0.1", 0), App)
    threading.Thread(target=app.serve_forever, daemon=True).start()
    shop = runtime(SHOP, [f"--app-port={app.server_port}", f"--resources-path={HERE}", "--components=embedded"])
    prod = runtime(PROD, [], NAMESPACE="prod")
    begun = time.monotonic()
    workflows()
    jobs()
    far_event = events()
    time.sleep(2)
    instances = ["event", "suspended", "parent", "ended", "in-flight", "timer", "far-timer", "stalled", "pending"]
    made = {
        "statuses": {instance: status(instance) for instance in instances},
        "far_job": send(SHOP, "/v1.0-alpha1/jobs/far", method="GET"),
        "far_event_unix": int(far_event.timestamp()),
    }
    kill(prod)
    kill(shop)
    assert time.monotonic() - begun < SOON, "what was to wait has come due"
    (HERE / "made.json").write_text(json.dumps(made, indent=1) + "\n")
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data"], cwd=folder, check=True)
