"""Two sites write one cart while the link between them is cut."""

import contextlib
import json
import socket
import subprocess
import threading
import time
import urllib.request
from typing import Any

PORTS = {"eu": 6133, "us": 6136}
CART = "/v1.0-alpha1/sets/carts/ada"
link_is_up = threading.Event()


def carry(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError), target:
        while data := source.recv(65536):
            link_is_up.wait()
            target.sendall(data)


def link() -> None:
    """Takes the connections of us to eu."""
    with socket.create_server(("127.0.0.1", 6132)) as listener:
        while True:
            us = listener.accept()[0]
            eu = socket.create_connection(("127.0.0.1", 6131))
            for ends in ((us, eu), (eu, us)):
                threading.Thread(target=carry, args=ends, daemon=True).start()


def ask(site: str, method: str, path: str, body: Any = None, after: str = "") -> tuple[Any, str]:
    """Returns the answer and its context. With the context `after`, the site first waits for all that it stands for."""
    data = None if body is None else json.dumps(body).encode()
    url = f"http://127.0.0.1:{PORTS[site]}{path}"
    request = urllib.request.Request(url, data, {"outrigger-context": after}, method=method)
    with urllib.request.urlopen(request) as response:
        return json.loads(response.read() or "null"), response.headers["outrigger-context"]


def cart(site: str, after: str = "") -> list[str]:
    return list(ask(site, "GET", CART, after=after)[0]["members"])


def save_address(site: str, city: str) -> str:
    return ask(site, "POST", "/v1.0/state/carts", [{"key": "address", "value": city}])[1]


def start(site: str, stack: contextlib.ExitStack) -> None:
    port = PORTS[site]
    command = ["outrigger", "sidecar", "--app-id=shop", "--ephemeral", f"--resources-path=resources/{site}.yaml"]
    command += [f"--dapr-http-port={port}", f"--dapr-grpc-port={port + 1}", f"--metrics-port={port + 2}"]
    runtime = stack.enter_context(subprocess.Popen([*command, "--log-level=error"]))
    stack.callback(runtime.terminate)
    while runtime.poll() is None:
        with contextlib.suppress(OSError):
            ask(site, "GET", "/v1.0/healthz")
            return
        time.sleep(0.1)


with contextlib.ExitStack() as runtimes:
    start("eu", runtimes)
    link_is_up.set()
    threading.Thread(target=link, daemon=True).start()
    start("us", runtimes)
    print(f"connected: us has {cart('us', after=ask('eu', 'PUT', f'{CART}/tea')[1])}")

    link_is_up.clear()
    ask("eu", "PUT", f"{CART}/milk")
    ask("us", "PUT", f"{CART}/bread")
    ask("us", "DELETE", f"{CART}/tea")
    at_eu, at_us = save_address("eu", "Oslo"), save_address("us", "Reno")
    print(f"cut off: eu has {cart('eu')}, and us has {cart('us')}")

    link_is_up.set()
    print(f"healed: eu has {cart('eu', after=at_us)}, and us has {cart('us', after=at_eu)}")
    siblings = ask("eu", "GET", "/v1.0-alpha1/siblings/carts/address")[0]["siblings"]
    print(f"the address has two values: {sorted(it['value'] for it in siblings)}")
