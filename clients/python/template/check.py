"""What must hold after scenario.py, whatever has failed on the way."""

from outrigger.testing import Runtime

state = Runtime.attach().client.state
account, revenue = state.get("account/ada"), state.get("revenue")

assert account == {"cents": 3010}, f"the account is {account}, expected 3010 cents"
assert revenue == 1990, f"the revenue is {revenue}, expected 1990"
