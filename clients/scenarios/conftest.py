"""Runs every test against every app that a `commands.json` names."""

import json
import socket
from collections.abc import Iterator
from contextlib import suppress
from uuid import uuid4

import pytest

from harness import APP_TOKEN, HERE, App, Shop, running

APPS = {
    name: App(path.parent.parent, command)
    for path in sorted(HERE.parent.glob("*/scenario_app/commands.json"))
    for name, command in json.loads(path.read_text()).items()
}
# Below the range from which the kernel gives the runtime its own ports.
APP_PORTS = range(31_000, 32_000)


def free_port() -> int:
    for port in APP_PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("no port is free")


@pytest.fixture(scope="session", params=list(APPS))
def app(request: pytest.FixtureRequest) -> App:
    return APPS[request.param]


@pytest.fixture(scope="session")
def shared_shop(app: App, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with running(app, tmp_path_factory.mktemp("shop")) as shop:
        yield shop


@pytest.fixture(scope="session")
def shared_secured(app: App, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    # The proxy's port is bound and does not listen, so a library that uses it fails.
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        env = {"HTTP_PROXY": url, "http_proxy": url, "NO_PROXY": "", "no_proxy": ""}
        env |= {"APP_API_TOKEN": APP_TOKEN, "DAPR_API_TOKEN": "token-of-the-runtime"}
        port = free_port()
        with running(app, tmp_path_factory.mktemp("secured"), appPort=port, env=env) as shop:
            yield shop


def leave_clean(shop: Shop) -> None:
    pending = shop.api("DELETE", "/v1.0-alpha1/test/faults")["pending"]
    shop.finish()
    assert not pending, f"never injected: {pending}"


@pytest.fixture
def shop(shared_shop: Shop) -> Iterator[Shop]:
    """The app on a port of its own choice."""
    yield shared_shop
    leave_clean(shared_shop)


@pytest.fixture
def secured(shared_secured: Shop) -> Iterator[Shop]:
    """The app with `APP_PORT`, both API tokens, and proxy variables that it has to ignore."""
    yield shared_secured
    leave_clean(shared_secured)


@pytest.fixture
def name() -> str:
    """A name that no other test uses."""
    return uuid4().hex
