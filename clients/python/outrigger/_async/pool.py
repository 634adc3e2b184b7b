"""HTTP/1.1 over connections that are kept alive.

General HTTP clients normalize paths, follow proxy variables, and limit each read instead of the
whole request. This one does none of that, and never sends a request twice.
"""

import ssl
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import SplitResult

import h11

from outrigger._http import Response
from outrigger._tasks import Socket

IDLE_CONNECTIONS = 64
# Short, so that a server or load balancer does not close a connection just as it is reused.
IDLE_SECONDS = 4


class AsyncPool:
    """Has a connection for each request in progress, so no request waits behind another."""

    def __init__(self, address: SplitResult) -> None:
        self.host = address.netloc.rpartition("@")[2]
        self._prefix = address.path.rstrip("/")
        self._tls = ssl.create_default_context() if address.scheme == "https" else None
        self._peer = (address.hostname or "", address.port or (443 if self._tls else 80))
        self._idle: deque[tuple[Socket, float]] = deque()

    async def exchange(
        self, method: str, target: str, headers: dict[str, str], content: bytes, deadline: float
    ) -> Response:
        protocol = h11.Connection(h11.CLIENT)
        request = self.request(protocol, method, target, headers, content)
        socket = self._reuse() or await self.connect(deadline)
        try:
            # A server that refuses a large body stops reading it, and its response says why.
            with suppress(ConnectionError):
                await socket.send(request, deadline)
            return await _read_response(socket, protocol, deadline)
        finally:
            if protocol.their_state is h11.DONE and len(self._idle) < IDLE_CONNECTIONS:
                self._idle.append((socket, time.monotonic()))
            else:
                socket.close()

    async def connect(self, deadline: float) -> Socket:
        return await Socket.connect(*self._peer, self._tls, deadline)

    def request(
        self,
        protocol: h11.Connection,
        method: str,
        target: str,
        headers: dict[str, str],
        content: bytes,
    ) -> bytes:
        headers = headers | {"host": self.host, "content-length": str(len(content))}
        fields = [(name.encode(), value.encode("latin-1")) for name, value in headers.items()]
        head = protocol.send(
            h11.Request(method=method, target=self._prefix + target, headers=fields)
        )
        return head + protocol.send(h11.Data(content)) + protocol.send(h11.EndOfMessage())

    def close(self) -> None:
        for socket, _ in self._take_idle():
            socket.close()

    def _reuse(self) -> Socket | None:
        for socket, since in self._take_idle():
            if time.monotonic() - since < IDLE_SECONDS and socket.is_reusable():
                return socket
            socket.close()
        return None

    def _take_idle(self) -> Iterator[tuple[Socket, float]]:
        # `pop` is atomic, so threads need no lock.
        with suppress(IndexError):
            while True:
                yield self._idle.pop()


async def _read_response(socket: Socket, protocol: h11.Connection, deadline: float) -> Response:
    status, headers, content = 0, {}, bytearray()
    while True:
        match protocol.next_event():
            case h11.NEED_DATA:
                data = await socket.receive(deadline)
                if not data and not status:
                    raise ConnectionError("the connection was closed")
                protocol.receive_data(data)
            case h11.Response() as head:
                status = head.status_code
                headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
            case h11.Data() as chunk:
                content += chunk.data
            case h11.EndOfMessage():
                return Response(status, headers, bytes(content))
            case h11.PAUSED:
                raise ConnectionError("the server has switched to another protocol")
