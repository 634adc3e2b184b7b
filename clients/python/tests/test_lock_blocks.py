"""How a block learns that its lock is lost."""

import asyncio
import time

import pytest

from outrigger import AsyncClient, LockLost, TimedOut, serving
from outrigger.testing import Runtime

pytestmark = pytest.mark.outrigger(stubs=["shop"])

TTL = 2


def test_a_loss_cancels_an_async_block_but_not_its_task(runtime: Runtime) -> None:
    async def main() -> None:
        async with AsyncClient(runtime.endpoint) as client:
            with pytest.raises(LockLost):
                async with client.lock("nightly", ttl=TTL):
                    runtime.advance("1m")
                    await asyncio.sleep(10 * TTL)
                    pytest.fail("the block was not cancelled")
            await client.state.put("after", True)

    asyncio.run(main())
    assert runtime.client.state.get("after")


def test_a_cancelled_task_releases(runtime: Runtime) -> None:
    async def main() -> None:
        async with AsyncClient(runtime.endpoint) as client, client.lock("nightly"):
            task = asyncio.current_task()
            assert task and task.cancel()
            await asyncio.sleep(10 * TTL)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    with runtime.client.lock("nightly", wait=0) as lock:
        assert lock.token


def test_a_blocked_event_loop_does_not_hide_a_loss(runtime: Runtime) -> None:
    async def main() -> None:
        async with AsyncClient(runtime.endpoint) as client, client.lock("nightly", ttl=TTL) as lock:
            time.sleep(TTL)  # noqa: ASYNC251
            lock.check()
            pytest.fail("the lock counts as held")

    with pytest.raises(LockLost):
        asyncio.run(main())


def test_a_sync_block_raises_at_a_commit_and_at_its_exit(runtime: Runtime) -> None:
    with pytest.raises(LockLost), runtime.client.lock("nightly") as lock:
        runtime.advance("1m")
        with pytest.raises(LockLost):
            lock.transaction(lambda tx: tx.put("report", 1))
    assert runtime.client.state.get("report") is None


def test_a_lock_is_released_after_the_deadline(runtime: Runtime) -> None:
    with pytest.raises(TimedOut), serving({}) as request, runtime.client.lock("nightly") as lock:
        request.deadline = time.monotonic()
        lock.state.put("report", 1)
    with runtime.client.lock("nightly", wait=0) as lock:
        assert lock.state.get("report") is None
