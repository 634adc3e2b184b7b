"""Makes the data beside this file: `python3 make.py /path/to/outrigger`. See README.md."""

import pathlib
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
BINARY = str(pathlib.Path(sys.argv[1]).resolve())
PORT = "--dapr-http-port=21730"


def command(line: str) -> str:
    return subprocess.check_output([BINARY, *line.split(), PORT], text=True)


with tempfile.TemporaryDirectory() as folder:
    flags = ["--app-id=shop", "--app-version=v1", "--data-dir=data", "--dapr-grpc-port=21731", "--metrics-port=21732"]
    runtime = subprocess.Popen([BINARY, "sidecar", PORT, *flags], cwd=folder)
    try:
        time.sleep(3)
        command("rollout start shop v2")
        command("rollout abort shop")
        command("rollout start shop v3 5%:10m,50%:manual --ready-within 365d")
        time.sleep(2)
        pathlib.Path(folder, "key").write_text(command("api-key create acme --role write").strip())
    finally:
        runtime.kill()
        runtime.wait()
    exclude = ["--exclude=socket", "--exclude=peers", "--owner=0", "--group=0"]
    subprocess.run(["tar", *exclude, "-cSzf", str(HERE / "data.tar.gz"), "data", "key"], cwd=folder, check=True)
