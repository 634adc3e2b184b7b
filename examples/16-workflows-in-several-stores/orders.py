"""Open orders move from the main store to two PostgreSQL servers, and then all to one of them."""

import contextlib
import glob
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request
from typing import Any

SERVER_PORTS = {"a": 6161, "b": 6162}
PORT = 6163
ORDERS = [f"order-{number}" for number in range(20)]
# PostgreSQL refuses to run as root.
OWNER = "postgres" if os.geteuid() == 0 else None


def program(name: str) -> str:
    """A program of PostgreSQL. Debian keeps them out of the PATH."""
    found = shutil.which(name) or max(glob.glob(f"/usr/lib/postgresql/*/bin/{name}"), default=None)
    if found is None:
        raise SystemExit(f"error: this example needs PostgreSQL, and {name} is not installed")
    return found


def start_server(port: int, stack: contextlib.ExitStack) -> None:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    if OWNER:
        shutil.chown(folder, OWNER)
    options: dict[str, Any] = {"user": OWNER, "cwd": folder, "stdout": subprocess.DEVNULL}
    subprocess.run([program("initdb"), "-D", folder, "-U", "postgres", "-A", "trust", "--no-sync"], check=True, **options)

    command = [program("postgres"), "-D", folder, "-p", str(port), "-h", "127.0.0.1", "-k", ""]
    server = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL, **options))
    stack.callback(server.send_signal, signal.SIGINT)
    while subprocess.call([program("pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port)]) != 0:
        if server.poll() is not None:
            raise SystemExit(f"error: PostgreSQL cannot start at port {port}")
        time.sleep(0.1)


def start_runtime(stack: contextlib.ExitStack) -> None:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    command = ["outrigger", "sidecar", "--app-id=shop", f"--data-dir={folder}", "--resources-path=resources"]
    command += [f"--dapr-http-port={PORT}", f"--dapr-grpc-port={PORT + 1}", f"--metrics-port={PORT + 2}"]
    runtime = stack.enter_context(subprocess.Popen([*command, "--log-level=error"]))
    stack.callback(runtime.terminate)
    while runtime.poll() is None:
        with contextlib.suppress(OSError):
            ask("/v1.0/healthz")
            return
        time.sleep(0.1)


def ask(path: str, body: Any = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://127.0.0.1:{PORT}{path}", data) as response:
        return json.loads(response.read() or "null")


def change_stores(*arguments: str) -> None:
    """Runs `outrigger workflow stores`, which waits until the instances have moved."""
    command = ["outrigger", "workflow", "stores", *arguments, f"--dapr-http-port={PORT}"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def partitions() -> str:
    stores = ask("/v1.0-alpha1/workflow-stores")
    counts = [f"{store['name']} {store['partitions']}" for store in stores["stores"]]
    return ", ".join([f"main {stores['partitionsInMainStore']}", *counts])


with contextlib.ExitStack() as running:
    for server_port in SERVER_PORTS.values():
        start_server(server_port, running)
    start_runtime(running)

    for order in ORDERS:
        ask(f"/v1.0-alpha1/sagas/order/start?instanceID={order}", {})
    print(f"{len(ORDERS)} orders wait; partitions: {partitions()}")

    change_stores("add")
    print(f"after add: {partitions()}")
    change_stores("drain", "b")
    print(f"after drain: {partitions()}")

    for order in ORDERS:
        ask(f"/v1.0/workflows/dapr/{order}/raiseEvent/approval", True)
    for order in ORDERS:
        while ask(f"/v1.0/workflows/dapr/{order}")["runtimeStatus"] != "COMPLETED":
            time.sleep(0.1)
    print(f"all {len(ORDERS)} orders are complete")
