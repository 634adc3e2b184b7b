"""Releases a version that fails, while customers order through a gateway."""

import contextlib
import http.server
import itertools
import subprocess
import tempfile
import threading
import time
import urllib.request

GATEWAY = 6140


def serve(port: int, version: str, statuses: list[int]) -> None:
    """Runs a shop that answers orders with these statuses in turn."""
    turns = itertools.cycle(statuses)

    class Shop(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(next(turns) if self.path == "/orders" else 404)
            self.end_headers()
            self.wfile.write(version.encode())

        def log_message(self, *_: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Shop)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def order() -> str:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{GATEWAY}/orders") as response:
            return str(response.read().decode())
    except OSError:
        time.sleep(0.02)
        return "failed"


with tempfile.TemporaryDirectory() as data, contextlib.ExitStack() as stack:

    def start(*words: str) -> None:
        runtime = stack.enter_context(subprocess.Popen(["outrigger", *words, f"--data-dir={data}", "--log-level=error"]))
        stack.callback(runtime.terminate)

    def deploy(port: int, version: str, statuses: list[int]) -> None:
        serve(port, version, statuses)
        ports = [f"--dapr-http-port={port + 1}", f"--dapr-grpc-port={port + 2}", f"--metrics-port={port + 3}"]
        start("sidecar", "--app-id=shop", f"--app-port={port}", f"--app-version={version}", *ports)

    deploy(6141, "v1", [200])
    start("gateway", f"--gateway-listen={GATEWAY}", "--resources-path=routes.yaml")
    while order() != "v1":
        pass
    print("v1 serves the customers")

    rollout, runtime = ["outrigger", "rollout"], "--dapr-http-port=6142"
    subprocess.run([*rollout, "start", "shop", "v2", "20%:1m,50%:1m", runtime], check=True, capture_output=True)
    deploy(6145, "v2", [200, 500])
    print("v2 is deployed, and fails every second order")

    with subprocess.Popen([*rollout, "status", "shop", "--wait", runtime], stdout=subprocess.PIPE, text=True) as wait:
        while wait.poll() is None:
            order()
        print(wait.communicate()[0].strip())
    print("the next 100 orders:", [order() for _ in range(100)].count("v1"), "served by v1")
