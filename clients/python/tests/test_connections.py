"""Both clients against a server that misbehaves as the key of a request says."""

import asyncio
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest

from outrigger import AsyncClient, Client, OutriggerError, TimedOut

TIMEOUT = 0.5
Get = Callable[[str], object]

hung_up = Event()


class Handler(BaseHTTPRequestHandler):
    """Responds with the port of the client, which tells connections apart."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        key, body = self.path.rpartition("/")[2], b"%9d" % self.client_address[1]
        self.close_connection = key != "port"
        self.send_response(200)
        self.send_header("content-length", str(len(body) + (key == "truncate")))
        self.end_headers()
        with suppress(OSError):
            for byte in body:
                time.sleep(TIMEOUT / 4 if key == "trickle" else 0)
                self.wfile.write(bytes([byte]))
        if key == "hang-up":
            self.connection.shutdown(socket.SHUT_WR)
            hung_up.set()


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(params=["sync", "async"])
def get(request: pytest.FixtureRequest, endpoint: str) -> Iterator[Get]:
    if request.param == "sync":
        with Client(endpoint, timeout=TIMEOUT) as sync_client:
            yield sync_client.state.get
        return
    client = AsyncClient(endpoint, timeout=TIMEOUT)

    async def after_idling(key: str) -> object:
        await asyncio.sleep(0.001)
        return await client.state.get(key)

    with closing(asyncio.new_event_loop()) as loop:
        yield lambda key: loop.run_until_complete(after_idling(key))
        loop.run_until_complete(client.close())
        loop.run_until_complete(asyncio.sleep(0))


def test_a_connection_is_reused_until_the_server_closes_it(get: Get) -> None:
    hung_up.clear()
    first = get("port")
    assert get("hang-up") == first
    assert hung_up.wait(5)
    assert get("port") != first


@pytest.mark.parametrize(("key", "error"), [("trickle", TimedOut), ("truncate", OutriggerError)])
def test_a_partial_response_reaches_nobody(get: Get, key: str, error: type[Exception]) -> None:
    first = get("port")
    with pytest.raises(error):
        get(key)
    assert get("port") != first
