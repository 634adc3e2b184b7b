"""Runs a block under a lock."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from outrigger._async.lease import AsyncLease
from outrigger._async.scope import AsyncScope
from outrigger._async.store import AsyncStore
from outrigger._tasks import interruptible, shielded, spawn
from outrigger._time import Duration, seconds


class AsyncLock(AsyncScope):
    """A lock that is held. The store refuses writes through it once the lock is lost."""

    def __init__(self, store: AsyncStore, lease: AsyncLease) -> None:
        super().__init__(replace(store, fence=lease.fence))
        self._lease = lease

    @property
    def token(self) -> int | None:
        """The fencing token, for writes to other systems. Each new holder has a greater one."""
        return self._lease.token

    def check(self) -> None:
        """Raises `LockLost` if the lock is lost. Call it between the steps of long work."""
        self._lease.check()

    async def sleep(self, duration: Duration) -> None:
        """Sleeps, but raises `LockLost` as soon as the lock is lost."""
        await self._lease.ended.wait(seconds(duration))
        self.check()


@asynccontextmanager
async def hold(
    store: AsyncStore, lock_store: str, name: str, ttl: float, wait: float
) -> AsyncIterator[AsyncLock]:
    lease = AsyncLease(store.api, lock_store, name, ttl)
    try:
        # Inside the `try`, since the lock may be granted although the response is lost.
        await lease.acquire(wait)
        with interruptible(lease.loss()) as interrupt:
            spawn(lambda: lease.keep(on_end=interrupt))
            yield AsyncLock(store, lease)
        lease.check()
    finally:
        was_held = await shielded(lease.release)
    if not was_held:
        raise lease.loss()
