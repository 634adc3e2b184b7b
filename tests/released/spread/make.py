"""Makes the data beside this file: `python3 make.py /path/to/outrigger`. See README.md."""

import json
import pathlib
import subprocess
import sys
import tempfile
import time
import urllib.request
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
PORT = 21730


def send(method: str, path: str, body: Any = None) -> bytes:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{PORT}{path}", data, method=method)
    with urllib.request.urlopen(request, timeout=40) as response:
        return bytes(response.read())


with tempfile.TemporaryDirectory() as folder:
    command = [str(pathlib.Path(sys.argv[1]).resolve()), "sidecar", "--app-id=shop", "--data-dir=data"]
    command += [f"--dapr-http-port={PORT}", f"--dapr-grpc-port={PORT + 1}", f"--metrics-port={PORT + 2}"]
    runtime = subprocess.Popen([*command, f"--resources-path={HERE}/resources.yaml"], cwd=folder)
    try:
        time.sleep(3)
        send("POST", "/v1.0/state/orders", [{"key": str(n), "value": n} for n in range(20)])
        send("POST", "/v1.0-alpha1/shards/orders", {"action": "add", "shard": "embedded:b", "weight": 3})
        send("POST", "/v1.0/state/carts", [{"key": "address", "value": "Oslo"}])
        send("POST", "/v1.0-alpha1/counters/carts/visits", {"add": 42})
        send("PUT", "/v1.0-alpha1/sets/carts/ada/tea")
        send("PUT", "/v1.0-alpha1/maps/carts/stock/tea", 3)
        while json.loads(send("GET", "/v1.0-alpha1/shards/orders"))["moving"]:
            time.sleep(0.1)
    finally:
        runtime.kill()
        runtime.wait()
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data"], cwd=folder, check=True)
