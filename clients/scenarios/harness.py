"""Runs a scenario app on a test runtime, and speaks plain HTTP with both."""

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import wraps
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode
from uuid import uuid4

HERE = Path(__file__).resolve().parent
TIMEOUT_SECONDS = 40
POLL_SECONDS = 0.01
ATTEMPTS = 4
RACES_MAX = 4
APP_TOKEN = "token-of-the-app"
# Fits into 64 bits, but not into a double.
BIG = 2**53 + 1
ODD = "a/../b ?c=d&e#f %2F+;,ü🛶"


class App(NamedTuple):
    folder: Path
    command: list[str]


class Response(NamedTuple):
    status: int
    body: Any

    def ok(self) -> Any:
        """The body of a success."""
        assert 200 <= self.status < 300, self
        return self.body

    def error(self) -> Any:
        """The kind of the library's error."""
        assert self.status == 500, self
        return self.body["error"]


def segment(text: str) -> str:
    return quote(text, safe="").replace(".", "%2E")


def send(
    port: int, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
) -> Response:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        content = None if body is None else json.dumps(body)
        headers = {"content-type": "application/json", **(headers or {})}
        connection.request(method, path, content, headers)
        response = connection.getresponse()
        text = response.read().decode()
    try:
        return Response(response.status, json.loads(text))
    except ValueError:
        return Response(response.status, text or None)


def together(count: int, request: Callable[[], Response]) -> list[Response]:
    """Sends `count` requests at the same time."""
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(lambda _: request(), range(count)))


@contextmanager
def meanwhile(request: Callable[[], Response]) -> Iterator[Future[Response]]:
    """Sends a request while the block runs, and then waits for its end."""
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(request)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(POLL_SECONDS)


def races_real_time(test: Callable[..., None]) -> Callable[..., None]:
    """Repeats a test that a pause of the machine can spoil. A library that is wrong fails each time.

    The fault `delay` holds a request for only 200 ms, and a lease ends by the real clock.
    """

    @wraps(test)
    def repeated(shop: Shop, name: str, **parameters: Any) -> None:
        for race in range(1, RACES_MAX):
            try:
                return test(shop, f"{name}-{race}", **parameters)
            except AssertionError:
                shop.api("DELETE", "/v1.0-alpha1/test/faults")
                shop.finish()
        return test(shop, name, **parameters)

    return repeated


class Shop:
    """The app `shop` and its runtime."""

    def __init__(self, port: int, app_port: int | None) -> None:
        self.port = port
        self.app_port = app_port

    def api(self, method: str, path: str, body: Any = None) -> Any:
        return send(self.port, method, path, body).ok()

    def control(self, route: str, **body: Any) -> Any:
        return self.api("POST", f"/v1.0-alpha1/test/{route}", body)

    def post(self, route: str, headers: dict[str, str] | None = None, /, **body: Any) -> Response:
        return send(self.port, "POST", f"/v1.0/invoke/shop/method{route}", body, headers)

    def once(self, route: str, key: str | None = None, /, **body: Any) -> Response:
        """Calls like a careful client: with a key, and again after a server error."""
        headers = {"idempotency-key": key or uuid4().hex}
        for _ in range(ATTEMPTS):
            response = self.post(route, headers, **body)
            if response.status < 500:
                break
        return response

    def attempt(self, route: str, inbox_id: str, /, **body: Any) -> Response:
        """Calls the app's own port, so that the runtime catches no duplicate for the library."""
        assert self.app_port
        headers = {"dapr-api-token": APP_TOKEN, "outrigger-inbox-id": inbox_id}
        return send(self.app_port, "POST", route, body, headers)

    def get(self, key: str, store: str = "statestore") -> Any:
        return self.api("GET", f"/v1.0/state/{store}/{segment(key)}")

    def put(self, key: str, value: Any) -> None:
        self.api("POST", "/v1.0/state/statestore", [{"key": key, "value": value}])

    def fault(self, fault: str, operation: str, **fields: Any) -> None:
        self.control("faults", fault=fault, operation=operation, **fields)

    def until_injected(self) -> None:
        until(lambda: not self.api("GET", "/v1.0-alpha1/test/faults")["pending"])

    def finish(self) -> None:
        assert self.control("finish")["unfinished"] == []

    def recorded(self, what: str, **query: str) -> Any:
        """The `calls`, `events` or `interactions` of all tests so far."""
        self.control("settle")
        return self.api("GET", f"/v1.0-alpha1/test/{what}?{urlencode(query)}")[what]

    def charges(self, customer: str) -> list[Any]:
        events = self.recorded("events", topic="charged")
        return [event for event in events if event["data"]["customer"] == customer]

    def reads(self, key: str) -> int:
        """How often the app has read `key`, which tells how often a handler has run."""
        return sum(
            (it["from"], it["operation"], it["subject"]) == ("shop", "get", key)
            for it in self.recorded("interactions")
        )


@contextmanager
def running(app: App, folder: Path, **settings: Any) -> Iterator[Shop]:
    """Starts `app`, with further `settings` in the run file, which is written to `folder`."""
    binary = shutil.which(os.environ.get("OUTRIGGER_BIN", "outrigger"))
    assert binary, "set OUTRIGGER_BIN to the outrigger binary"
    entry = {
        "appID": "shop",
        "appDirPath": str(app.folder),
        "command": app.command,
        "resourcesPaths": [str(HERE / "resources.yaml")],
        "configFilePath": str(HERE / "config.yaml"),
    }
    run_file = folder / "dapr.yaml"
    run_file.write_text(json.dumps({"version": 1, "apps": [entry | settings]}))
    # The Python apps run in the virtual environment of pytest.
    path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    process = subprocess.Popen(
        [binary, "test-runtime", "--until-stdin-closes", "--stub", "bank", "-f", str(run_file)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"PATH": path},
        text=True,
    )
    port: Future[int] = Future()

    def drain() -> None:
        for line in process.stdout or ():
            if line.startswith('{"apps"'):
                port.set_result(json.loads(line)["port"])
            print(line, end="")
        if not port.done():
            port.set_exception(RuntimeError("the test runtime did not start"))

    threading.Thread(target=drain, daemon=True).start()
    try:
        yield Shop(port.result(TIMEOUT_SECONDS), settings.get("appPort"))
    finally:
        process.terminate()
        process.wait(TIMEOUT_SECONDS)
