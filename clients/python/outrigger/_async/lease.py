"""Acquires, renews and releases one grant of a lock."""

import logging
import time
from collections.abc import Callable
from uuid import uuid4

from outrigger import _wire
from outrigger._async.api import AsyncApi
from outrigger._context import served, serving
from outrigger._errors import LockLost, LockTimeout, OutriggerError
from outrigger._http import segment
from outrigger._tasks import Flag

# Shares of the ttl. What follows the trusted share is the holder's time to stop.
RENEWAL_SHARE = 0.3
RETRY_SHARE = 0.05
TRUSTED_SHARE = 0.8
RELEASE_ATTEMPTS = 2
RELEASE_TIMEOUT_SECONDS = 2
RELEASED = 0

log = logging.getLogger("outrigger")


class AsyncLease:
    def __init__(self, api: AsyncApi, store: str, name: str, ttl: float) -> None:
        self.token: int | None = None
        self.ended = Flag()
        self._api = api
        self._store = store
        self._name = name
        self._ttl = ttl
        self._owner = uuid4().hex
        # When the last successful request was sent. The store began to count later than that.
        self._began = time.monotonic()

    def is_held(self) -> bool:
        # The clock is checked too, since the renewals stop while the process is paused.
        return not self.ended.is_set() and self._until(TRUSTED_SHARE) > 0

    def loss(self) -> LockLost:
        return LockLost(f"the lock {self._name!r} is no longer held")

    def check(self) -> None:
        if not self.is_held():
            raise self.loss()

    def fence(self) -> str:
        self.check()
        if self.token is None:
            raise OutriggerError(f"the lock store {self._store} has no fencing tokens")
        return f"{self._store}/{segment(self._name)}; token={self.token}"

    async def acquire(self, wait: float) -> None:
        body: _wire.TryLockAlpha1Body = {**self._holder(), "expiryInSeconds": self._ttl}
        if wait > 0:
            body["waitInSeconds"] = wait
        response = await self._api.send(
            _wire.try_lock(self._store), body, timeout=wait + self._api.timeout
        )
        grant: _wire.LockResponse = response.json()
        if not grant["success"]:
            raise LockTimeout(f"the lock {self._name!r} was not free within {wait:g} s")
        self.token = grant.get("fencingToken")
        # It is unknown when in a long wait the lock was granted. A renewal gives a known start.
        if self._until(RENEWAL_SHARE) <= 0 and not await self._renew(self._ttl):
            raise self.loss()
        self.check()

    async def keep(self, on_end: Callable[[], None]) -> None:
        """Renews until the lease is released or lost, even past the deadline of the request."""
        pause = self._until(RENEWAL_SHARE)
        try:
            with serving(served().trace):
                while not await self.ended.wait(pause) and self.is_held():
                    try:
                        if not await self._renew(self._while_trusted(RENEWAL_SHARE)):
                            return
                        pause = self._until(RENEWAL_SHARE)
                    except OutriggerError as error:
                        log.warning("could not renew the lock %r: %s", self._name, error)
                        pause = self._while_trusted(RETRY_SHARE)
        finally:
            self.ended.set()
            on_end()

    async def release(self) -> bool:
        """Returns false if the lock turns out to have been lost. If this fails, the lock expires."""
        self.ended.set()
        body: _wire.UnlockAlpha1Body = self._holder()
        for attempt in range(RELEASE_ATTEMPTS):
            try:
                # The deadline of the request may be the very reason for the release.
                with serving(served().trace):
                    response = await self._api.send(
                        _wire.unlock(self._store), body, timeout=RELEASE_TIMEOUT_SECONDS
                    )
            except OutriggerError as error:
                log.warning("could not release the lock %r: %s", self._name, error)
            else:
                result: _wire.UnlockResponse = response.json()
                # An earlier attempt may have released it.
                return result["status"] == RELEASED or attempt > 0
        return True

    async def _renew(self, timeout: float) -> bool:
        sent = time.monotonic()
        body: _wire.RenewLockBody = {**self._holder(), "expiryInSeconds": self._ttl}
        response = await self._api.send(_wire.renew_lock(self._store), body, timeout=timeout)
        grant: _wire.LockResponse = response.json()
        if grant["success"]:
            self._began = sent
        return grant["success"]

    def _holder(self) -> _wire.UnlockAlpha1Body:
        return {"resourceId": self._name, "lockOwner": self._owner, "fencingToken": self.token}

    def _until(self, share: float) -> float:
        """The seconds until this share of the ttl has passed."""
        return self._began + share * self._ttl - time.monotonic()

    def _while_trusted(self, share: float) -> float:
        """This share of the ttl in seconds, or less if a loss has to be reported earlier."""
        return min(share * self._ttl, self._until(TRUSTED_SHARE))
