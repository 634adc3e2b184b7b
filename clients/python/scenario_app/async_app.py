"""The routes that `clients/scenarios` expects of every client library."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel

from outrigger import (
    AsyncTransaction,
    CallFailed,
    Conflict,
    LockLost,
    LockTimeout,
    NewEvent,
    OutriggerError,
    Rejected,
    SagaFailed,
    StreamEvent,
)
from outrigger.fastapi import Outrigger
from scenario_app.async_actors import add_actors

Json = dict[str, Any]

POLL_SECONDS = 0.05
ERROR_KINDS = {
    Conflict: "conflict",
    LockLost: "lock-lost",
    LockTimeout: "lock-timeout",
    SagaFailed: "saga-failed",
    CallFailed: "call-failed",
}

app = FastAPI()
outrigger = Outrigger(app)
client = outrigger.async_client
add_actors(app, outrigger)


class Payment(BaseModel):
    customer: str
    cents: int


@dataclass
class Account:
    cents: int = 0


@app.exception_handler(OutriggerError)
async def name_error(request: Request, error: OutriggerError) -> JSONResponse:
    kind = ERROR_KINDS.get(type(error), "runtime")
    return JSONResponse({"error": kind, "code": error.code, "message": error.message}, 500)


@app.post("/charge")
@outrigger.once
async def charge(payment: Payment, tx: AsyncTransaction) -> Account:
    account = await tx.get(f"account/{payment.customer}", Account) or Account()
    account.cents -= payment.cents
    tx.put(f"account/{payment.customer}", account)
    tx.publish("charged", payment)
    # Checked last, so that the scenarios see whether a refusal discards the effects.
    if account.cents < 0:
        raise Rejected("insufficient funds")
    return account


@app.post("/deposit")
@outrigger.once
async def deposit(payment: Payment, tx: AsyncTransaction) -> Account:
    account = await tx.get(f"account/{payment.customer}", Account) or Account()
    account.cents += payment.cents
    tx.put(f"account/{payment.customer}", account)
    return account


@app.post("/payout")
@outrigger.once
async def payout(body: Json, tx: AsyncTransaction) -> Any:
    tx.put("payout", body["cents"])
    return await client.call("bank", "/transfers", body, idempotency_key=tx.key("bank"))


@app.post("/careless")
@outrigger.once
@outrigger.subscribe("careless")
async def careless(body: Json, tx: AsyncTransaction) -> None:
    """Changes its input, ignores a failed read, and refuses with `status` if the key is absent."""
    body["runs"][0] += 1
    found = None
    with suppress(OutriggerError):
        found = await tx.get(body["key"])
    if found is None and "status" in body:
        raise Rejected("absent", body["status"])
    tx.put(body["key"], body["runs"])


@outrigger.subscribe("charged")
async def count_revenue(payment: Payment, tx: AsyncTransaction) -> None:
    tx.put("revenue", (await tx.get("revenue", int) or 0) + payment.cents)


def add_booking(total: int, event: StreamEvent) -> int:
    return total + event.data_as(Account).cents


@outrigger.projection("ledger")
async def keep_balance(event: StreamEvent, tx: AsyncTransaction) -> None:
    key = f"balance/{event.stream}"
    tx.put(key, add_booking(await tx.get(key, int) or 0, event))


@app.post("/put")
async def put(body: Json) -> Json:
    await client.using(body.get("store")).state.put(
        body["key"],
        body["value"],
        ttl=body.get("ttlSeconds"),
        create_only=body.get("createOnly", False),
    )
    return {}


@app.post("/get")
async def get(body: Json) -> Json:
    return {"value": await client.state.get(body["key"])}


@app.post("/delete")
async def delete(body: Json) -> Json:
    await client.state.delete(body["key"])
    return {}


@app.post("/increment")
async def increment(body: Json) -> Json:
    return {"value": await client.state.update(body["key"], lambda old: (old or 0) + 1, int)}


@app.post("/list")
async def list_keys(body: Json) -> Json:
    entries = client.state.list(body["prefix"], page_size=body["pageSize"])
    return {"keys": [entry.key async for entry in entries]}


@app.post("/query")
async def query(body: Json) -> Json:
    entries = client.state.query(body["filter"], page_size=body["pageSize"])
    return {"keys": [entry.key async for entry in entries]}


@app.post("/count")
async def count(body: Json) -> Json:
    await client.counters.add(body["key"], body["amount"], id=body.get("id"))
    return {"value": await client.counters.get(body["key"])}


@app.post("/relay")
async def relay(body: Json) -> Json:
    response = await client.call(
        body["app"], body["path"], body["body"], idempotency_key=body.get("key")
    )
    return {"response": response}


@app.post("/locked")
async def locked(body: Json) -> Json:
    key = f"locked/{body['name']}"
    async with client.lock(body["name"], ttl=body["ttlSeconds"], wait=body["waitSeconds"]) as lock:
        value = (await lock.state.get(key, int) or 0) + 1
        while await client.state.get(f"hold/{body['name']}"):
            await lock.sleep(POLL_SECONDS)
        await lock.state.put(key, value)
    return {"value": value}


@app.post("/book")
async def book(body: Json) -> Json:
    def decide(total: int) -> list[NewEvent]:
        return [NewEvent("booked", {"cents": body["cents"]})] if total + body["cents"] >= 0 else []

    await client.stream("ledger", body["stream"]).update(0, add_booking, decide, id=body.get("id"))
    return {}


@app.post("/history")
async def history(body: Json) -> Json:
    stream = client.stream("ledger", body["stream"])
    events = [
        {"version": event.version, "type": event.type, "data": event.data}
        async for event in stream.read(page_size=2)
    ]
    total, _ = await stream.load(0, add_booking)
    return {"events": events, "sum": total}


@app.post("/saga/start")
async def start_saga(body: Json) -> Json:
    return {"id": await client.sagas.start(body["name"], body["input"], id=body["id"])}


@app.post("/saga/signal")
async def signal_saga(body: Json) -> Json:
    await client.sagas.signal(body["id"], body["signal"], body["data"])
    return {}


@app.post("/saga/result")
async def saga_result(body: Json) -> Json:
    return {"output": await client.sagas.wait(body["id"])}


if __name__ == "__main__":
    outrigger.serve()
