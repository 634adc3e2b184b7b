"""What a customer does while `outrigger simulate` injects faults."""

from app import Payment, subscription

from outrigger import CallFailed
from outrigger.testing import Runtime

ATTEMPTS = 5

client = Runtime.attach().client


def pay(path: str, cents: int, key: str) -> None:
    """Retries with the same key, as a real caller has to."""
    for _ in range(ATTEMPTS):
        try:
            client.call("my-app", path, {"customer": "ada", "cents": cents}, idempotency_key=key)
            return
        except CallFailed as failure:
            print(failure)
    raise SystemExit(f"gave up on {path}")


pay("/deposit", 5000, key="deposit-1")
pay("/charge", 1990, key="order-1")

# The simulator moves the clock until this has ended. The money lasts for one month.
client.workflows.start(subscription, Payment(customer="ada", cents=2000), id="subscription-1")
