"""Makes the files beside this one: `python3 make.py /path/to/outrigger`. See README.md."""

import json
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
PORT = 21730
SETTINGS = {
    "apiVersion": "dapr.io/v1alpha1",
    "kind": "Configuration",
    "metadata": {"name": "shop"},
    "spec": {"idempotency": {"lifetime": "8760h"}},
}


class App(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(500 if self.path in ("/release", "/t/commit") else 200)
        self.send_header("content-length", "7")
        self.end_headers()
        self.wfile.write(b'"first"')

    def do_GET(self) -> None:
        self.send_error(404)

    def log_message(self, *_: Any) -> None:
        pass


def post(path: str, body: Any, key: str = "") -> None:
    headers = {"content-type": "application/json", "idempotency-key": key}
    request = urllib.request.Request(f"http://127.0.0.1:{PORT}{path}", json.dumps(body).encode(), headers)
    urllib.request.urlopen(request, timeout=40).close()


with tempfile.TemporaryDirectory() as folder:
    app = ThreadingHTTPServer(("127.0.0.1", 0), App)
    threading.Thread(target=app.serve_forever, daemon=True).start()
    pathlib.Path(folder, "settings.yaml").write_text(json.dumps(SETTINGS))
    command = [str(pathlib.Path(sys.argv[1]).resolve()), "sidecar", "--app-id=shop", "--data-dir=data"]
    command += [f"--dapr-http-port={PORT}", f"--dapr-grpc-port={PORT + 1}", f"--metrics-port={PORT + 2}"]
    command += [f"--app-port={app.server_port}", f"--resources-path={HERE}/resources.yaml", "--config=settings.yaml"]
    runtime, made = subprocess.Popen(command, cwd=folder), int(time.time())
    try:
        time.sleep(2)
        for instance in ("waits", "stuck"):
            post(f"/v1.0-alpha1/sagas/order/start?instanceID={instance}", {"cents": 5})
        post("/v1.0/workflows/dapr/stuck/raiseEvent/approval", False)
        post("/v1.0/invoke/shop/method/pay", 1, "call")
        post("/v1.0/state/statestore", [{"key": "k", "value": 1}], "save")
        post("/v1.0-alpha1/transactions", {"id": "doubt", "participants": [{"app": "shop", "path": "/t"}]})
        time.sleep(2)
    finally:
        runtime.kill()
        runtime.wait()
    (HERE / "made.json").write_text(json.dumps({"unix": made}) + "\n")
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data"], cwd=folder, check=True)
