"""Makes data.tar.gz with the binary in the first argument, and the URL of RabbitMQ in the second."""

import json
import subprocess
import sys
import tarfile
import tempfile
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

BROKER = {
    "apiVersion": "dapr.io/v1alpha1",
    "kind": "Component",
    "metadata": {"name": "bus"},
    "spec": {
        "type": "pubsub.rabbitmq",
        "version": "v1",
        "metadata": [{"name": "host", "value": sys.argv[2]}],
    },
}
SUBSCRIPTION = {
    "apiVersion": "dapr.io/v2alpha1",
    "kind": "Subscription",
    "metadata": {"name": "orders"},
    "spec": {"pubsubname": "bus", "topic": "orders", "routes": {"default": "/orders"}},
}

app = HTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler)
Thread(target=app.serve_forever, daemon=True).start()
with tempfile.TemporaryDirectory() as temporary:
    folder = Path(temporary)
    (folder / "bus.yaml").write_text(f"{json.dumps(BROKER)}\n---\n{json.dumps(SUBSCRIPTION)}")
    flags = ["--app-id", "shop", "--app-port", str(app.server_port)]
    flags += ["--data-dir", "data", "--resources-path", "bus.yaml"]
    subprocess.run([sys.argv[1], "run", *flags, "--", "sleep", "10"], cwd=folder, check=True)
    with tarfile.open(Path(__file__).with_name("data.tar.gz"), "w:gz") as archive:
        archive.add(folder / "data", "data")
