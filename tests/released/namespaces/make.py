"""Makes the data beside this file: `python3 make.py /path/to/outrigger`. See README.md."""

import json
import pathlib
import subprocess
import sys
import tempfile

BINARY = str(pathlib.Path(sys.argv[1]).resolve())
ARCHIVE = str(pathlib.Path(__file__).resolve().with_name("data.tar.gz"))
PORT = 21780
SETUP = [
    "namespace create live",
    "namespace create trial",
    "namespace create gone",
    "namespace quota trial --bytes 1Gi",
    "namespace grant live --to trial --topic pubsub/news",
    "namespace delete gone --yes",
    "compact",
]


def post(path: str, body: object) -> None:
    curl = ["curl", "--fail", "--silent", "--retry", "6", "--retry-connrefused"]
    subprocess.run([*curl, "--json", json.dumps(body), f"127.0.0.1:{PORT}/v1.0/{path}"], check=True)


with tempfile.TemporaryDirectory() as folder:
    for line in SETUP:
        subprocess.run([BINARY, *line.split(), "--data-dir=data"], cwd=folder, check=True)
    for namespace in ("live", "trial"):
        flags = ["--app-id=shop", f"--namespace={namespace}", "--data-dir=data"]
        ports = [f"--http-port={PORT}", "--grpc-port=0", "--metrics-port=0"]
        with subprocess.Popen([BINARY, "sidecar", *flags, *ports], cwd=folder) as runtime:
            try:
                post("state/statestore", [{"key": "owner", "value": namespace}])
                post("publish/pubsub/news", namespace)
            finally:
                runtime.kill()
    options = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *options, "-cSzf", ARCHIVE, "data"], cwd=folder, check=True)
