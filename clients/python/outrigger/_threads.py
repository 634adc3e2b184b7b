"""I/O and concurrency with threads. `_tasks.py` has the same names for the async client."""

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from ssl import SSLContext, SSLWantReadError
from threading import Event as Flag
from threading import Thread
from time import sleep

from outrigger._http import READ_BYTES
from outrigger._time import time_left

__all__ = ["Flag", "Socket", "interruptible", "shielded", "sleep", "spawn"]


class Socket:
    """A connection whose operations raise `TimeoutError` at a deadline."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._process = os.getpid()

    @staticmethod
    def connect(host: str, port: int, tls: SSLContext | None, deadline: float) -> Socket:
        plain = socket.create_connection((host, port), time_left(deadline))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        return Socket(tls.wrap_socket(plain, server_hostname=host) if tls else plain)

    def send(self, data: bytes, deadline: float) -> None:
        self._socket.settimeout(time_left(deadline))
        self._socket.sendall(data)

    def receive(self, deadline: float) -> bytes:
        self._socket.settimeout(time_left(deadline))
        return self._socket.recv(READ_BYTES)

    def is_reusable(self) -> bool:
        # After a fork, parent and child would read each other's responses.
        if self._process != os.getpid():
            return False
        # An idle connection has nothing to read, unless the other side has closed it.
        self._socket.setblocking(False)
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, SSLWantReadError))
        return False

    def shut_down(self) -> None:
        """Wakes a thread that waits to receive."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()


def spawn(work: Callable[[], object]) -> None:
    """Runs `work` in the background."""
    Thread(target=copy_context().run, args=[work], name="outrigger", daemon=True).start()


def shielded[T](work: Callable[[], T]) -> T:
    """Nothing cancels a thread, so `work` needs no protection."""
    return work()


@contextmanager
def interruptible(error: Exception) -> Iterator[Callable[[], None]]:
    """A thread cannot be interrupted safely, so the block has to check for itself."""
    yield lambda: None
