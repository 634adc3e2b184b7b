"""The process `outrigger test-runtime`."""

import json
import os
import shutil
import subprocess
import sys
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from importlib import metadata
from queue import Empty, SimpleQueue
from threading import Thread

from outrigger import OutriggerError

# Longer than the runtime's own limits, whose messages say more.
START_SECONDS = 90
STOP_SECONDS = 10
KEPT_LINES = 2000


def find_binary() -> str:
    if named := os.environ.get("OUTRIGGER_BIN"):
        if found := shutil.which(named):
            return found
        raise OutriggerError(f"OUTRIGGER_BIN is {named}, which is not a program")
    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("outrigger-client") or ():
            if file.name in ("outrigger", "outrigger.exe") and os.path.isfile(str(file.locate())):
                return str(file.locate())
    if found := shutil.which("outrigger"):
        return found
    raise OutriggerError(
        "the outrigger binary was not found: put it on the PATH, set OUTRIGGER_BIN to it, "
        "or install the wheel of outrigger-client that contains it"
    )


class Process:
    def __init__(self, arguments: list[str], env: Mapping[str, str]) -> None:
        # `python` in a run file is that of the tests, even if their venv is not activated.
        path = os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()])
        self._child = subprocess.Popen(
            [find_binary(), "test-runtime", "--until-stdin-closes", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PATH": path, **env},
            encoding="utf-8",
            errors="replace",
        )
        self._lines: deque[str] = deque(maxlen=KEPT_LINES)
        self._port: SimpleQueue[int | None] = SimpleQueue()
        self._reader = Thread(target=self._drain, name="outrigger output", daemon=True)
        self._reader.start()

    def output(self) -> str:
        return "".join(self._lines.copy())

    def wait_for_port(self) -> int:
        with suppress(Empty):
            if port := self._port.get(timeout=START_SECONDS):
                return port
        raise OutriggerError(f"the test runtime did not start:\n{self.output()}")

    def stop(self) -> None:
        assert self._child.stdin
        self._child.stdin.close()
        try:
            self._child.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait(STOP_SECONDS)
        self._reader.join(STOP_SECONDS)

    def _drain(self) -> None:
        """Reads to the end, since a full pipe would block the runtime."""
        assert self._child.stdout
        with self._child.stdout as lines:
            for line in lines:
                if port := _ready_port(line):
                    self._port.put(port)
                else:
                    self._lines.append(line)
        self._port.put(None)


def _ready_port(line: str) -> int | None:
    with suppress(ValueError):
        match json.loads(line):
            case {"ready": True, "port": int(port)}:
                return port
    return None
