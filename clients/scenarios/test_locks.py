"""Locks exclude, renew, fence, report their loss, and are released."""

import time
from typing import Any

from harness import ODD, Response, Shop, meanwhile, segment, together, until

LOCKS = "/v1.0-alpha1/lock/lockstore"
LONG_HOLD_MS = 10_000


def locked(shop: Shop, name: str, ttl: int = 60, wait: int = 0, hold_ms: int = 0) -> Response:
    return shop.post("/locked", name=name, ttlSeconds=ttl, waitSeconds=wait, holdMs=hold_ms)


def holders(shop: Shop, name: str) -> Any:
    return shop.api("GET", f"{LOCKS}/{segment(name)}")["holders"]


def take(shop: Shop, name: str) -> None:
    body = {"resourceId": name, "lockOwner": "test", "expiryInSeconds": 60}
    assert shop.api("POST", LOCKS, body)["success"]


def take_over(shop: Shop, name: str) -> None:
    assert shop.api("DELETE", f"{LOCKS}/{name}")["released"] == 1
    take(shop, name)


def test_holders_take_turns(shop: Shop, name: str) -> None:
    turns = together(6, lambda: locked(shop, name + ODD, wait=20, hold_ms=10))
    assert sorted(it.ok()["value"] for it in turns) == [1, 2, 3, 4, 5, 6]
    assert holders(shop, name + ODD) == []


def test_holding_and_waiting_may_outlast_the_ttl(shop: Shop, name: str) -> None:
    shop.fault("fail", "RenewLock")
    with meanwhile(lambda: locked(shop, name, ttl=2, hold_ms=2200)) as first:
        until(lambda: holders(shop, name))
        assert locked(shop, name, ttl=1, wait=10, hold_ms=50).ok() == {"value": 2}
    assert first.result().ok() == {"value": 1}


def test_a_wait_has_its_limit(shop: Shop, name: str) -> None:
    take(shop, name)
    began = time.monotonic()
    assert locked(shop, name, wait=1).error() == "lock-timeout"
    assert 0.9 < time.monotonic() - began < 5
    assert shop.reads(f"locked/{name}") == 0


def test_a_loss_ends_the_block(shop: Shop, name: str) -> None:
    began = time.monotonic()
    with meanwhile(lambda: locked(shop, name, ttl=1, hold_ms=LONG_HOLD_MS)) as holder:
        until(lambda: holders(shop, name))
        take_over(shop, name)
    assert holder.result().error() == "lock-lost"
    assert time.monotonic() - began < 5
    assert shop.get(f"locked/{name}") is None
    assert [it["lockOwner"] for it in holders(shop, name)] == ["test"]


def test_a_holder_that_cannot_renew_stops_before_its_lease_ends(shop: Shop, name: str) -> None:
    shop.fault("outage", "RenewLock")
    began = time.monotonic()
    assert locked(shop, name, ttl=2, hold_ms=LONG_HOLD_MS).error() == "lock-lost"
    assert time.monotonic() - began < 2
    assert shop.get(f"locked/{name}") is None


def test_the_fence_stops_a_write_that_is_on_its_way(shop: Shop, name: str) -> None:
    # The first request reads, and the second writes.
    shop.fault("delay", "*", to="statestore", occurrence=2)
    with meanwhile(lambda: locked(shop, name)) as holder:
        shop.until_injected()
        take_over(shop, name)
    assert holder.result().error() == "lock-lost"
    assert shop.get(f"locked/{name}") is None


def test_a_block_that_fails_releases(shop: Shop, name: str) -> None:
    shop.fault("outage", "get")
    assert locked(shop, name).error() == "runtime"
    assert holders(shop, name) == []


def test_a_grant_whose_response_is_lost_is_released(shop: Shop, name: str) -> None:
    shop.fault("lose-response", "lock")
    locked(shop, name)
    assert holders(shop, name) == []
