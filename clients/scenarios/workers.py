"""Runs the workflows of a client library, on a test runtime or on a real one."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from harness import HERE, TIMEOUT_SECONDS, App, Response, Shop, running, segment, send, until

WORKERS = {
    name: App(path.parent.parent, command)
    for path in sorted(HERE.parent.glob("*/scenario_app/worker.json"))
    for name, command in json.loads(path.read_text()).items()
}
API = "/v1.0-alpha1/workflows/dapr"


def binary() -> str:
    found = shutil.which(os.environ.get("OUTRIGGER_BIN", "outrigger"))
    assert found, "set OUTRIGGER_BIN to the outrigger binary"
    return os.path.abspath(found)


def unused_port() -> int:
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        return int(server.getsockname()[1])


class Instance:
    """An instance of a workflow, over plain HTTP."""

    def __init__(self, site: Site, id: str) -> None:
        self.site = site
        self.id = id

    def request(self, method: str, path: str, body: Any = None) -> Response:
        return send(self.site.port, method, f"{API}/{segment(self.id)}{path}", body)

    def start(self, workflow: str, input: Any = None) -> Instance:
        path = f"{API}/{workflow}/start?instanceID={segment(self.id)}"
        send(self.site.port, "POST", path, input).ok()
        return self

    def signal(self, name: str, data: Any = None) -> None:
        self.request("POST", f"/signals/{name}", data).ok()

    def cancel(self) -> None:
        self.request("POST", "/cancel").ok()

    def retry(self, **body: Any) -> None:
        self.request("POST", "/retry", body).ok()

    def show(self) -> Any:
        return self.request("GET", "?waits=true").ok()

    def waits(self) -> list[tuple[str, str | None]]:
        return [(wait["kind"], wait.get("name")) for wait in self.show()["waitsFor"]]

    def end(self) -> Any:
        end = self.request("GET", "/result").ok()
        assert end, self.show()
        return end

    def result(self) -> Any:
        end = self.end()
        assert end["runtimeStatus"] == "COMPLETED", end
        return json.loads(end["output"])

    def stall(self) -> str:
        """Waits until it stalls, and returns why."""
        until(lambda: self.show()["runtimeStatus"] == "STALLED")
        history = self.request("GET", "/history").ok()["events"]
        reasons = [event["error"] for event in history if event["event"] == "stalled"]
        return str(reasons[-1] if reasons else self.show()["error"]["message"])

    def steer(self, *lines: str) -> Instance:
        with self.site.notes.open("a") as notes:
            notes.writelines(f"{self.id} {line}\n" for line in lines)
        return self

    def notes(self) -> list[str]:
        """What its steps have noted."""
        lines = [line.partition(" ") for line in self.site.notes.read_text().splitlines()]
        steering = ("refuse", "hold", "release", "repaired", "hang")
        return [text for id, _, text in lines if id == self.id and not text.startswith(steering)]

    def until_noted(self, line: str) -> None:
        until(lambda: line in self.notes())


class Site(Shop):
    """A runtime of the app `shop`, and the notes of its steps."""

    def __init__(self, port: int, notes: Path) -> None:
        super().__init__(port, None)
        self.notes = notes

    def instance(self, id: str) -> Instance:
        return Instance(self, id)


@contextmanager
def on_test_runtime(worker: App, folder: Path) -> Iterator[Site]:
    notes = folder / "notes"
    notes.touch()
    with running(worker, folder, env={"NOTES": str(notes)}) as shop:
        yield Site(shop.port, notes)


class RealSite(Site):
    """A real runtime. The test starts and stops its workers."""

    def __init__(
        self,
        worker: App,
        folder: Path,
        processes: ExitStack,
        app: str = "shop",
        resources: Path | None = None,
    ) -> None:
        super().__init__(unused_port(), folder / "notes")
        self.notes.touch()
        self.folder = folder
        self._worker = worker
        self._processes = processes
        self._app = app
        self._resources = resources or HERE / "workflows"
        self.start_runtime()

    def beside(self, app: str = "shop") -> RealSite:
        """Another runtime on the same store."""
        return RealSite(self._worker, self.folder, self._processes, app, self._resources)

    def _spawn(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        process = self._processes.enter_context(subprocess.Popen(command, **options))
        self._processes.callback(process.kill)
        return process

    def start_runtime(self) -> None:
        flags = ["--app-id", self._app, "--dapr-http-port", str(self.port), "--dapr-grpc-port", "0"]
        flags += ["--data-dir", str(self.folder / "data"), "--enable-metrics=false"]
        flags += ["--resources-path", str(self._resources)]
        self.runtime = self._spawn([binary(), "sidecar", *flags, "--log-level", "warn"])

        def is_ready() -> bool:
            assert self.runtime.poll() is None, "the runtime has ended"
            with suppress(OSError):
                return send(self.port, "GET", "/v1.0/healthz/outbound").status < 300
            return False

        until(is_ready)

    def environment(self, **variables: str) -> dict[str, str]:
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        own = {"PATH": path, "NOTES": str(self.notes), "DAPR_HTTP_PORT": str(self.port)}
        return os.environ | own | variables

    def start_worker(self, **variables: str) -> subprocess.Popen[bytes]:
        environment = self.environment(**variables)
        return self._spawn(self._worker.command, cwd=self._worker.folder, env=environment)

    def command(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs `outrigger workflow`. `WORKER` stands for the command of the worker."""
        tail = ["--", *self._worker.command] if "WORKER" in words else []
        words = tuple(word for word in words if word != "WORKER")
        return subprocess.run(
            [binary(), "workflow", *words, *tail],
            cwd=self._worker.folder,
            env=self.environment(**variables),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )


def stop(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGTERM)
    assert process.wait(TIMEOUT_SECONDS) == 0
