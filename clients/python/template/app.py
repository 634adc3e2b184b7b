"""Keeps the accounts of customers, and charges each payment once."""

from fastapi import FastAPI
from pydantic import BaseModel, PositiveInt

from outrigger import Rejected, Transaction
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


if __name__ == "__main__":
    outrigger.serve()
