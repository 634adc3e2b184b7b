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
STREAMS = "/v1.0-alpha1/streams/pubsub/accounts"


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
        events = [{"id": f"e{n}", "type": "deposited", "data": n} for n in (1, 2, 3)]
        for stream in ("a-1", "a-2"):
            send("POST", f"{STREAMS}/{stream}", {"events": events})
        send("PUT", f"{STREAMS}/a-1/snapshot", {"version": 2, "schema": "v1", "data": 3})
        send("DELETE", f"{STREAMS}/a-2")
        send("POST", "/v1.0-alpha1/counters/statestore/visits", {"add": 42})
        send("POST", "/v1.0/state/statestore", [{"key": "old", "value": 1}])
        # The pause after this write's flush holds back the next two.
        send("POST", "/v1.0/state/cached", [{"key": "first", "value": 0}])
        while not send("GET", "/v1.0/state/statestore/first"):
            time.sleep(0.1)
        time.sleep(1)
        send("POST", "/v1.0/state/cached", [{"key": "new", "value": 2}])
        send("DELETE", "/v1.0/state/cached/old")
        assert send("GET", "/v1.0/state/statestore/old") and not send("GET", "/v1.0/state/statestore/new")
    finally:
        runtime.kill()
        runtime.wait()
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data"], cwd=folder, check=True)
