"""Makes data.tar.gz with the binary in the first argument."""

import json
import socket
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path


def broker(name: str, address: socket.socket) -> str:
    host = {"name": "host", "value": f"amqp://127.0.0.1:{address.getsockname()[1]}"}
    spec = {"type": "pubsub.rabbitmq", "version": "v1", "metadata": [host]}
    head = {"apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": {"name": name}}
    return json.dumps({**head, "spec": spec})


with (
    tempfile.TemporaryDirectory() as temporary,
    socket.create_server(("127.0.0.1", 0)) as listening,
    socket.socket() as closed,
):
    folder = Path(temporary)
    closed.bind(("127.0.0.1", 0))
    documents = [broker("inside", closed), broker("outside", listening)]
    (folder / "brokers.yaml").write_text("\n---\n".join(documents))
    flags = ["--app-id", "shop", "--data-dir", "data", "--resources-path", "brokers.yaml"]
    subprocess.run([sys.argv[1], "run", *flags, "--", "true"], cwd=folder, check=True)
    # The folder has its own copy of one choice, which would hide a damaged record.
    (folder / "data/served-outside.txt").unlink()
    with tarfile.open(Path(__file__).with_name("data.tar.gz"), "w:gz") as archive:
        archive.add(folder / "data", "data")
