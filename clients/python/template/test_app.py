"""The fixture `runtime` starts the apps of dapr.yaml for each test, with an empty store."""

import pytest
from app import Payment, cancelled, subscription

from outrigger import CallFailed
from outrigger.testing import Runtime

APP = "my-app"


def pay(runtime: Runtime, path: str, cents: int, key: str) -> object:
    return runtime.client.call(APP, path, {"customer": "ada", "cents": cents}, idempotency_key=key)


def test_a_charge_lowers_the_balance(runtime: Runtime) -> None:
    pay(runtime, "/deposit", 5000, key="deposit-1")
    pay(runtime, "/charge", 1990, key="order-1")
    assert runtime.client.call(APP, "/accounts/ada", method="GET") == {"cents": 3010}


def test_a_charge_without_funds_is_rejected(runtime: Runtime) -> None:
    with pytest.raises(CallFailed, match="insufficient funds"):
        pay(runtime, "/charge", 1990, key="order-1")
    assert runtime.events("charged") == []


def test_a_retry_charges_once(runtime: Runtime) -> None:
    pay(runtime, "/deposit", 5000, key="deposit-1")
    runtime.fault("lose-response", operation="transaction")
    with pytest.raises(CallFailed):
        pay(runtime, "/charge", 1990, key="order-1")
    assert pay(runtime, "/charge", 1990, key="order-1") == {"cents": 3010}
    assert [event.data["cents"] for event in runtime.events("charged")] == [1990]


def test_a_duplicate_event_counts_once(runtime: Runtime) -> None:
    runtime.fault("duplicate", operation="event")
    runtime.client.publish("charged", {"customer": "ada", "cents": 1990})
    runtime.settle()
    assert runtime.client.state.get("revenue") == 1990


def test_a_subscription_charges_each_month(runtime: Runtime) -> None:
    pay(runtime, "/deposit", 5000, key="deposit-1")
    handle = runtime.client.workflows.start(subscription, Payment(customer="ada", cents=900))
    runtime.advance("65d")
    handle.signal(cancelled)
    handle.result()
    assert runtime.client.state.get("revenue") == 1800
