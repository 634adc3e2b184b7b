"""I/O and concurrency with asyncio. `_threads.py` has the same names for the sync client."""

import asyncio
from asyncio import sleep
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from ssl import SSLContext
from typing import Any

from outrigger._http import READ_BYTES
from outrigger._time import time_left

__all__ = ["Flag", "Socket", "interruptible", "shielded", "sleep", "spawn"]

# The event loop keeps only weak references to tasks.
_running: set[asyncio.Task[Any]] = set()


class Socket:
    """A connection whose operations raise `TimeoutError` at a deadline."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._loop = asyncio.get_running_loop()

    @staticmethod
    async def connect(host: str, port: int, tls: SSLContext | None, deadline: float) -> Socket:
        async with asyncio.timeout(time_left(deadline)):
            return Socket(*await asyncio.open_connection(host, port, ssl=tls))

    async def send(self, data: bytes, deadline: float) -> None:
        async with asyncio.timeout(time_left(deadline)):
            self._writer.write(data)
            await self._writer.drain()

    async def receive(self, deadline: float) -> bytes:
        async with asyncio.timeout(time_left(deadline)):
            return await self._reader.read(READ_BYTES)

    def is_reusable(self) -> bool:
        is_closed = self._reader.at_eof() or self._writer.is_closing()
        return self._loop is asyncio.get_running_loop() and not is_closed

    def close(self) -> None:
        # The loop may be another thread's, or may have ended.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._writer.transport.abort)


class Flag:
    """Like `threading.Event`."""

    def __init__(self) -> None:
        self._raised: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def set(self) -> None:
        if not self.is_set():
            self._raised.set_result(None)

    def is_set(self) -> bool:
        return self._raised.done()

    async def wait(self, timeout: float) -> bool:
        await asyncio.wait([self._raised], timeout=timeout)
        return self.is_set()


def spawn[T](work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
    """Runs `work` in the background."""
    task = asyncio.create_task(work())
    _running.add(task)
    task.add_done_callback(_running.discard)
    return task


async def shielded[T](work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Runs `work` to its end, even if the caller is cancelled."""
    return await asyncio.shield(spawn(work))


@contextmanager
def interruptible(error: Exception) -> Iterator[Callable[[], None]]:
    """Gives a function for other tasks, which cancels the block and makes it raise `error`."""
    task = asyncio.current_task()
    assert task is not None
    is_inside, is_interrupted = True, False
    earlier = task.cancelling()

    def interrupt() -> None:
        nonlocal is_interrupted
        if is_inside and not is_interrupted:
            is_interrupted = task.cancel()

    try:
        yield interrupt
    except asyncio.CancelledError:
        # If someone else has cancelled the task too, it has to end.
        if is_interrupted and task.cancelling() <= earlier + 1:
            raise error from None
        raise
    finally:
        is_inside = False
        if is_interrupted:
            task.uncancel()
