"""Makes the data beside this file: `python3 make.py /path/to/outrigger`. See README.md."""

import http.server
import json
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

HERE = pathlib.Path(__file__).resolve().parent
BINARY = str(pathlib.Path(sys.argv[1]).resolve())


class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"entities": ["Cart"]}' if self.path == "/dapr/config" else b"[]")

    do_PUT = do_GET


def send(path: str, body: object) -> None:
    urllib.request.urlopen(f"http://127.0.0.1:21730/v1.0/actors/Cart/7/{path}", json.dumps(body).encode()).close()


threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 21733), Shop).serve_forever, daemon=True).start()
with tempfile.TemporaryDirectory() as folder:
    ports = ["--dapr-http-port=21730", "--dapr-grpc-port=21731", "--metrics-port=21732", "--app-port=21733"]
    runtime = subprocess.Popen([BINARY, "sidecar", "--app-id=shop", "--data-dir=data", *ports], cwd=folder)
    try:
        time.sleep(3)
        send("method/open", None)
        send("state", [{"operation": "upsert", "request": {"key": "count", "value": 41}}])
        send("reminders/pay", {"dueTime": "5s", "period": "24h", "data": {"sum": 12}})
    finally:
        runtime.kill()
        runtime.wait()
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data"], cwd=folder, check=True)
