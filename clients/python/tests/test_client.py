"""The parts of the API that the scenario apps do not use."""

import asyncio
from datetime import timedelta

import pytest

from outrigger import (
    AsyncClient,
    AsyncTransaction,
    CallFailed,
    Client,
    Conflict,
    NewEvent,
    OutriggerError,
    SagaFailed,
    TimedOut,
    Transaction,
    serving,
)
from outrigger.testing import Runtime

pytestmark = pytest.mark.outrigger(stubs=["shop"])


def test_a_transaction_sees_its_own_writes_as_they_were_made(runtime: Runtime) -> None:
    def work(tx: Transaction) -> Transaction:
        items = [tx.get("old")]
        tx.put("new", items)
        items.append(2)
        tx.delete("old")
        assert (tx.get("old"), tx.get("new")) == (None, [1])
        return tx

    runtime.client.state.put("old", 1)
    ended = runtime.client.transaction(work)
    assert [(it.key, it.value) for it in runtime.client.state.list()] == [("new", [1])]
    with pytest.raises(RuntimeError, match="has ended"):
        ended.put("late", 1)


def test_endless_conflicts_are_raised(runtime: Runtime, monkeypatch: pytest.MonkeyPatch) -> None:
    def work(tx: Transaction) -> None:
        runtime.client.state.put("runs", (tx.get("runs", int) or 0) + 1)
        tx.delete("runs")

    monkeypatch.setattr("outrigger._sync.retries.CONFLICT_RETRIES", 2)
    with pytest.raises(Conflict):
        runtime.client.transaction(work)
    assert runtime.client.state.get("runs") == 3


def test_a_receipt_expires_with_its_inbox_id(runtime: Runtime) -> None:
    ids = ["own", "outrigger-call-1"]
    assert [runtime.client.once(id, lambda _: 1) for id in ids] == [1, 1]
    runtime.advance("167h")
    assert [runtime.client.once(id, lambda _: 2) for id in ids] == [1, 1]
    runtime.advance("365d")
    assert [runtime.client.once(id, lambda _: 3) for id in ids] == [3, 3]


def test_a_cancelled_read_prevents_the_commit(runtime: Runtime) -> None:
    async def work(tx: AsyncTransaction) -> None:
        read = asyncio.create_task(tx.get("key", int))
        await asyncio.sleep(0)
        read.cancel()
        await asyncio.wait([read])
        tx.put("key", 1)

    with pytest.raises(OutriggerError, match="cancelled"):
        asyncio.run(AsyncClient(runtime.endpoint).transaction(work))
    assert runtime.client.state.get("key") is None


def test_writes_can_skip_the_outbox(runtime: Runtime) -> None:
    def work(tx: Transaction) -> None:
        tx.put("key", 1)
        tx.publish("outbox", 2)

    with Client(runtime.endpoint, skip_outbox=True) as client:
        client.once("1", work)
    assert [event.data for event in runtime.events("outbox")] == [2]


def test_etags_and_sorted_queries(runtime: Runtime) -> None:
    state = runtime.client.state
    for cents, key in enumerate(["a1", "a2", "b"]):
        state.put(key, {"cents": cents})
    high, low = state.query({}, sort=["-cents"], prefix="a", page_size=1)
    with pytest.raises(Conflict):
        state.delete("a1", etag=high.etag)
    state.delete("a1", etag=low.etag)
    assert state.get("a1") is None


def test_events_can_be_delayed(runtime: Runtime) -> None:
    hour = timedelta(hours=1)
    runtime.client.publish("mails", 1, partition_key="a&b", delay=hour)
    runtime.client.transaction(lambda tx: tx.publish("mails", 2, partition_key="a&b", delay=hour))
    runtime.advance(timedelta(minutes=59))
    assert runtime.events("mails") == []
    runtime.advance(to=runtime.now() + timedelta(minutes=2))
    assert [event.data for event in runtime.events("mails")] == [1, 2]


def test_a_failed_call_has_status_and_body(runtime: Runtime) -> None:
    bank = runtime.stub("bank", status=402, body={"why": "declined"})
    with pytest.raises(CallFailed) as failure:
        runtime.client.call("bank", "/a?b", method="PUT", query={"c": "&"}, idempotency_key="ü\n")
    assert (failure.value.status, failure.value.body) == (402, {"why": "declined"})
    [call] = bank.calls
    assert (call.method, call.query, call.headers["idempotency-key"]) == (
        "PUT",
        "c=%26",
        "%C3%BC%0A",
    )


def test_a_saga_can_be_waited_for_and_cancelled(runtime: Runtime) -> None:
    sagas = runtime.client.sagas
    with pytest.raises(TimedOut, match="call finish"):
        sagas.run("hold", id="1", timeout=0.05)
    with pytest.raises(AssertionError, match="has not ended"):
        runtime.finish(within="1h")
    with pytest.raises(Conflict):
        sagas.start("order", id="1")
    sagas.cancel("1")
    with pytest.raises(SagaFailed, match="cancelled"):
        sagas.wait("1")


def test_only_its_own_saga_passes_a_semantic_lock(runtime: Runtime) -> None:
    runtime.client.sagas.start("hold", id="1")
    runtime.settle()
    careful = runtime.client.using(on_pending="fail")
    with pytest.raises(OutriggerError) as of_read:
        careful.state.get("seat")
    with pytest.raises(OutriggerError) as of_write:
        careful.transaction(lambda tx: tx.put("seat", "bob"))
    assert of_read.value.code == of_write.value.code == "ERR_STATE_PENDING"
    with serving({"Outrigger-Saga-Id": "shop/1"}):
        careful.transaction(lambda tx: tx.put("seat", "ada"))
        assert careful.state.get("seat") == "ada"


@pytest.mark.outrigger(stubs=[])
def test_a_writer_can_wait_for_a_projection(runtime: Runtime) -> None:
    runtime.fault("delay", operation="event")
    stream = runtime.client.stream("ledger", "ada")
    appended = stream.append(NewEvent("booked", {"cents": 5}))
    stream.wait_for_projection("shop", appended, timeout=9.5)
    assert runtime.client.state.get("balance/ada") == 5
