"""A response of the runtime that does not end, line by line."""

import time
from collections.abc import Iterator

import h11

from outrigger._errors import OutriggerError
from outrigger._http import Response, Route
from outrigger._sync.api import Api
from outrigger._threads import Socket
from outrigger._values import encode


class Lines:
    """Iterating sends the request. It raises `OutriggerError` after a `silence` in seconds."""

    def __init__(self, api: Api, route: Route, body: object, silence: float) -> None:
        self._api = api
        self._route = route
        self._body = body
        self._silence = silence
        self._socket: Socket | None = None

    def hang_up(self) -> None:
        """Ends the iteration, from another thread."""
        if self._socket:
            self._socket.shut_down()

    def __iter__(self) -> Iterator[bytes]:
        try:
            self._socket = self._api.pool.connect(self._deadline())
            try:
                yield from self._read(self._socket)
            finally:
                self._socket.close()
        except (OSError, h11.RemoteProtocolError) as error:
            raise OutriggerError(f"the runtime at {self._api.pool.host}: {error}") from error

    def _deadline(self) -> float:
        return time.monotonic() + self._silence

    def _read(self, socket: Socket) -> Iterator[bytes]:
        protocol = h11.Connection(h11.CLIENT)
        headers = self._api.credentials | {"content-type": "application/json"}
        request = self._api.pool.request(protocol, *self._route, headers, encode(self._body))
        socket.send(request, self._deadline())

        head = Response(0, {}, b"")
        rest = bytearray()
        while True:
            match protocol.next_event():
                case h11.NEED_DATA:
                    protocol.receive_data(socket.receive(self._deadline()))
                case h11.Response() as response:
                    head = Response(response.status_code, {}, b"")
                case h11.Data() as chunk:
                    rest += chunk.data
                    if head.ok and b"\n" in chunk.data:
                        *lines, rest = rest.split(b"\n")
                        yield from map(bytes, lines)
                case _:
                    if not head.ok:
                        raise Response(head.status, {}, bytes(rest)).error()
                    return
