"""What must hold after scenario.py, whatever has failed on the way."""

from app import subscription

from outrigger.testing import Runtime

client = Runtime.attach().client
account = client.state.get("account/ada")
revenue = client.state.get("revenue")
ending = client.workflows.get(subscription, "subscription-1").status()

# The order and the first month are each charged once. The second month is rejected.
assert account == {"cents": 1010}, f"the account is {account}, expected 1010 cents"
assert revenue == 3990, f"the revenue is {revenue}, expected 3990"
assert ending.status == "FAILED", f"the subscription is {ending.status}, expected FAILED"
assert "insufficient funds" in str(ending.error), f"the subscription failed with {ending.error}"
