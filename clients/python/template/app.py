"""Keeps the accounts of customers, and charges each payment once."""

from datetime import timedelta

from fastapi import FastAPI
from pydantic import BaseModel, PositiveInt

from outrigger import Context, Rejected, Signal, Transaction, step, workflow
from outrigger.fastapi import Outrigger

app = FastAPI()
outrigger = Outrigger(app)


class Payment(BaseModel):
    customer: str
    cents: PositiveInt


class Account(BaseModel):
    cents: int = 0


@app.post("/deposit")
@outrigger.once
def deposit(payment: Payment, tx: Transaction) -> Account:
    key = f"account/{payment.customer}"
    account = tx.get(key, Account) or Account()
    account.cents += payment.cents
    tx.put(key, account)
    return account


@app.post("/charge")
@outrigger.once
def charge(payment: Payment, tx: Transaction) -> Account:
    return charge_account(payment, tx)


def charge_account(payment: Payment, tx: Transaction) -> Account:
    key = f"account/{payment.customer}"
    account = tx.get(key, Account) or Account()
    if account.cents < payment.cents:
        raise Rejected("insufficient funds")
    account.cents -= payment.cents
    # The new balance and the event are one commit.
    tx.put(key, account)
    tx.publish("charged", payment)
    return account


@app.get("/accounts/{customer:path}")
def get_account(customer: str) -> Account:
    return outrigger.client.state.get(f"account/{customer}", Account) or Account()


@outrigger.subscribe("charged")
def count_revenue(payment: Payment, tx: Transaction) -> None:
    tx.put("revenue", (tx.get("revenue", int) or 0) + payment.cents)


cancelled = Signal("cancelled")


@step
def charge_month(payment: Payment, tx: Transaction) -> None:
    charge_account(payment, tx)


@workflow
async def subscription(ctx: Context, payment: Payment) -> None:
    """Charges every 30 days, through restarts and deploys, until it is cancelled."""
    while not await ctx.wait(cancelled, timeout=timedelta(days=30)):
        await ctx.step(charge_month, payment)


if __name__ == "__main__":
    outrigger.serve()
