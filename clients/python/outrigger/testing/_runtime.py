"""The test routes of a test runtime."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from outrigger import Client, Event, OutriggerError
from outrigger._http import Route, runtime_address
from outrigger._time import Duration, seconds, with_unit
from outrigger._values import convert
from outrigger.testing._process import Process

ROUTES = "/v1.0-alpha1/test/"
# The name of the app as which a test without a run file acts.
DEFAULT_APP = "app"
# `advance` and `finish` may take ten timeouts. With one more, the runtime reports first what hangs.
TIMEOUTS_PER_WAIT = 11
# Also enough for the runtime's default timeout.
MIN_WAIT_SECONDS = 600

Fault = Literal[
    "lose-response", "outage", "fail", "kill-after", "delay", "duplicate", "late", "kill-before"
]


@dataclass(frozen=True)
class Call:
    """A request that has reached an app or a stub. Names of `headers` are in lowercase."""

    sender: str
    target: str
    method: str
    path: str
    query: str
    headers: dict[str, str]
    body: Any = None
    status: int | None = None


class Stub:
    """A canned response."""

    def __init__(self, runtime: Runtime, target: str, path: str, method: str) -> None:
        self._runtime = runtime
        self._filter = (target, path, method)

    @property
    def calls(self) -> list[Call]:
        """Settles, and returns all calls with the stub's target, path and method."""
        return self._runtime.calls(*self._filter)


class Runtime:
    """A test runtime. `client` acts as its first app, and `endpoint` is that client's URL.

    In filters, `*` matches any part of a value. Durations may also be strings such as `30d`,
    except for `timeout`, which is how long one handler may hang (by default 30 seconds).
    """

    def __init__(self, endpoint: str | None, process: Process | None = None) -> None:
        self.endpoint = runtime_address(endpoint).geturl()
        self.client = Client(self.endpoint)
        self._other_clients: dict[str, Client] = {}
        self._process = process

    @staticmethod
    @contextmanager
    def start(
        run_file: str | os.PathLike[str] | None = None,
        *,
        stubs: Sequence[str] = (),
        real: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
    ) -> Iterator[Runtime]:
        """Runs the apps of `run_file` during a block, and then calls `check_faults`.

        `stubs` are apps to replace, and `real` are endpoints, bindings or hosts to really call.
        """
        if isinstance(stubs, str) or isinstance(real, str):
            raise TypeError("stubs and real are lists of names")
        arguments = ["-f", os.fspath(run_file)] if run_file else ["--app-id", DEFAULT_APP]
        arguments += [f"--stub={app}" for app in stubs] + [f"--real={name}" for name in real]
        process = Process(arguments, env or {})
        try:
            with closing(Runtime(_url(process.wait_for_port()), process)) as runtime:
                yield runtime
                runtime.check_faults()
        finally:
            process.stop()

    @staticmethod
    def attach() -> Runtime:
        """The test runtime that the environment names, as in a command of `outrigger simulate`."""
        runtime = Runtime(None)
        try:
            # A scenario must not run against a real runtime by mistake.
            runtime.now()
        except OutriggerError as error:
            runtime.close()
            raise OutriggerError(f"{runtime.endpoint} is no test runtime: {error}") from None
        return runtime

    @property
    def output(self) -> str:
        """The last lines that the runtime and its apps have printed; empty after `attach`."""
        return self._process.output() if self._process else ""

    def client_as(self, app: str) -> Client:
        """A client that acts as `app`, and so sees that app's state and sagas."""
        if app not in self._other_clients:
            apps = self._get("runtime")["apps"]
            if app not in apps:
                raise ValueError(f"there is no app {app!r}, only {', '.join(apps)}")
            self._other_clients[app] = Client(_url(apps[app]["port"]))
        return self._other_clients[app]

    def stub(
        self,
        target: str,
        path: str = "",
        *,
        method: str = "",
        status: int = 200,
        body: object = None,
        text: str | None = None,
        headers: Mapping[str, str] | None = None,
        times: int | None = None,
    ) -> Stub:
        """Responds in place of an app, endpoint, binding or host; with `times`, only so often."""
        response = {"status": status, "body": body, "text": text, "headers": headers}
        self._post("stubs", target=target, path=path, method=method, times=times, **response)
        return Stub(self, target, path, method)

    def calls(self, target: str = "", path: str = "", method: str = "") -> list[Call]:
        """Settles, and returns the requests that have reached apps and stubs."""
        self.settle()
        calls = self._get("calls", target=target, path=path, method=method)["calls"]
        return [convert(call | {"sender": call["from"]}, Call) for call in calls]

    def events(self, topic: str = "", *, pubsub: str = "") -> list[Event]:
        """Settles, and returns the published events in the order of their commits."""
        self.settle()
        events = self._get("events", topic=topic, pubsub=pubsub)["events"]
        # A raw payload has no envelope.
        return [Event(event.get("envelope") or event) for event in events]

    def settle(self, *, quiet: Duration | str = 0, timeout: Duration | None = None) -> None:
        """Waits until nothing is due or in flight, and nothing has happened for `quiet`."""
        self._wait("settle", timeout, quiet=_span(quiet))

    def advance(
        self,
        by: Duration | str | None = None,
        *,
        to: datetime | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Moves the clock, and does all work that becomes due on the way."""
        self._wait("advance", timeout, by=_span(by), to=to)

    def finish(
        self,
        *,
        within: Duration | str | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Moves the clock until all work has ended. Fails if any is left `within` (90 days)."""
        result = self._wait("finish", timeout, within=_span(within))
        if unfinished := result["unfinished"]:
            lines = [f"  {work['name']}: {work['detail']}" for work in unfinished]
            raise AssertionError("\n".join(["work has not ended:", *lines]))

    def now(self) -> datetime:
        """The time of the runtime's clock."""
        return convert(self._get("clock")["now"], datetime)

    def fault(
        self,
        fault: Fault,
        *,
        sender: str = "",
        to: str = "",
        operation: str = "",
        subject: str = "",
        cause: str = "",
        occurrence: int = 1,
    ) -> None:
        """Injects a fault into the next matching interaction, or a later `occurrence`."""
        chosen = {"from": sender, "to": to, "operation": operation, "subject": subject}
        self._post("faults", fault=fault, cause=cause, occurrence=occurrence, **chosen)

    def check_faults(self) -> None:
        """Fails if a fault was never injected, since the test has then shown nothing."""
        if self._get("faults")["pending"]:
            self.settle()
        if pending := self.clear_faults():
            raise AssertionError(f"these faults were never injected: {pending}")

    def clear_faults(self) -> list[Any]:
        """Removes all faults, which ends an outage. Returns those that were never injected."""
        return list(self.client._api.send(Route("DELETE", ROUTES + "faults")).json()["pending"])

    def close(self) -> None:
        """Closes the connections of the clients."""
        for client in [self.client, *self._other_clients.values()]:
            client.close()

    def _get(self, route: str, **query: str) -> Any:
        return self.client._api.send(Route("GET", ROUTES + route), query=query).json()

    def _wait(self, route: str, timeout: Duration | None, **fields: object) -> Any:
        limit = max(MIN_WAIT_SECONDS, TIMEOUTS_PER_WAIT * seconds(timeout or 0))
        return self._post(route, limit, timeout=_span(timeout), **fields)

    def _post(self, route: str, limit: float | None = None, /, **fields: object) -> Any:
        body = {name: value for name, value in fields.items() if value is not None}
        return self.client._api.send(Route("POST", ROUTES + route), body, timeout=limit).json()


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


def _span(duration: Duration | str | None) -> str | None:
    return duration if duration is None or isinstance(duration, str) else with_unit(duration)
