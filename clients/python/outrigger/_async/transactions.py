"""Optimistic transactions, and those that happen once."""

import inspect
import json
from collections.abc import Awaitable, Callable
from typing import Any

from outrigger import _ids, _receipts, _wire, _writes
from outrigger._async.retries import AsyncRetries
from outrigger._async.store import AsyncStore
from outrigger._errors import Conflict, OutriggerError, Rejected
from outrigger._models import Entry
from outrigger._time import Duration
from outrigger._values import convert, encode, snapshot

Operation = _wire.ExecuteStateTransactionOperationsItem

SKIP_OUTBOX = "outbox.skip"


class AsyncTransaction:
    """Collects writes and events, which are committed together when its function returns.

    A key that is read and then written is guarded: if someone else changes it meanwhile, the
    function runs again. A key that is only read is not guarded; write it back, with its `ttl`, if
    it has to be. After a failed read nothing is committed, even if the function catches the error.
    """

    def __init__(self, store: AsyncStore, id: str | None) -> None:
        self._store = store
        self._id = id
        self._reads: dict[str, Entry[Any] | None] = {}
        self._writes: dict[str, Operation] = {}
        self._events: list[Operation] = []
        self._is_open = True
        self._metadata: dict[str, str] = {}
        self._read_failure: Exception | None = None

    async def get[T = Any](self, key: str, kind: type[T] | None = None) -> T | None:
        """The value of `key` after the transaction's own writes, or `None` if it is absent."""
        self._check_open()
        if key not in self._writes and key not in self._reads:
            # Of concurrent reads, all must return the value whose etag is the guard.
            self._reads.setdefault(key, await self._read(key))
        if write := self._writes.get(key):
            item = write["request"]
            return convert(snapshot(item["value"]), kind) if "value" in item else None
        found = self._reads[key]
        return convert(snapshot(found.value), kind) if found else None

    def put(self, key: str, value: object, *, ttl: Duration | None = None) -> None:
        """Saves `value`, as it is now, with the commit."""
        self._check_open()
        self._writes[key] = {"operation": "upsert", "request": _writes.item(key, value, ttl)}

    def delete(self, key: str) -> None:
        """Deletes `key` with the commit."""
        self._check_open()
        self._writes[key] = {"operation": "delete", "request": {"key": key}}

    def publish(
        self,
        topic: str,
        data: object,
        *,
        partition_key: str | None = None,
        delay: Duration | None = None,
        pubsub: str | None = None,
    ) -> None:
        """Publishes an event if, and only if, the transaction commits."""
        self._check_open()
        item = _writes.item(topic, data)
        item["metadata"] = _writes.event_metadata(partition_key, delay)
        item["metadata"]["pubsubName"] = pubsub or self._store.pubsub
        self._events.append({"operation": "publish", "request": item})

    def key(self, name: str) -> str:
        """An idempotency key for the outgoing call `name`, which is the same in every attempt."""
        if self._id is None:
            raise RuntimeError("tx.key needs a transaction with an id: use once")
        return _ids.derive(self._id, name)

    async def _read(self, key: str) -> Entry[Any] | None:
        try:
            return await self._store.read(key)
        except Exception as error:
            self._read_failure = error
            raise
        except BaseException:
            # The function may go on after this too, if it has put its own timeout around the read.
            self._read_failure = OutriggerError(f"the read of {key!r} was cancelled")
            raise

    def _check_reads(self) -> None:
        """Neither a write nor a refusal may rest on a value that is unknown."""
        if self._read_failure:
            raise self._read_failure

    def _check_open(self) -> None:
        if not self._is_open:
            raise RuntimeError("the transaction has ended: use it only inside its function")

    def _discard(self) -> None:
        self._writes.clear()
        self._events.clear()

    def _put_receipt(self, key: str, receipt: _receipts.Receipt) -> None:
        # A runtime before 0.4 cannot keep a receipt out of its outbox, and refuses this guard.
        item = _writes.item(key, receipt) | _writes.guard(None)
        item["metadata"] = {SKIP_OUTBOX: "true"}
        self._writes[key] = {"operation": "upsert", "request": item}

    async def _commit(self) -> bool:
        """Returns false if another attempt with the same id has committed instead."""
        for key, found in self._reads.items():
            if key in self._writes:
                self._writes[key]["request"] |= _writes.guard(found.etag if found else None)
        body: _wire.ExecuteStateTransactionBody = {
            "operations": [*self._writes.values(), *self._events],
            "metadata": self._store.metadata() | self._metadata,
        }
        if self._store.skip_outbox:
            body["metadata"][SKIP_OUTBOX] = "true"
        if self._id is not None:
            body["metadata"]["inboxId"] = self._id
        elif not body["operations"]:
            return True
        response = await self._store.send(_wire.execute_state_transaction(self._store.name), body)
        return "outrigger-already-done" not in response.headers


async def transact[T](
    store: AsyncStore, id: str | None, work: Callable[[AsyncTransaction], Awaitable[T]]
) -> tuple[T, bool]:
    """Runs `work` until it has no conflict. Returns its result, and whether that was committed."""
    retries = AsyncRetries()
    while True:
        tx = AsyncTransaction(store, id)
        try:
            result = await work(tx)
        except Rejected:
            tx._check_reads()
            raise
        finally:
            tx._is_open = False
        tx._check_reads()
        if inspect.isawaitable(result):
            raise TypeError("the function of a transaction returned a coroutine that has not run")
        try:
            return result, await tx._commit()
        except Conflict as conflict:
            await retries.pause_or_raise(conflict)


async def transact_once(
    store: AsyncStore, id: str, work: Callable[[AsyncTransaction], Awaitable[object]]
) -> tuple[Any, bool]:
    """Commits `work` with a receipt. Every attempt ends with the outcome in the one receipt.

    Returns the result, and whether it was this call that committed.
    """
    key = _receipts.PREFIX + _writes.required(id, "the id")

    async def with_receipt(tx: AsyncTransaction) -> _receipts.Receipt:
        try:
            receipt = _receipts.of_result(await work(tx))
        except Rejected as refusal:
            if not refusal.is_final:
                raise
            # A refusal is committed too, so that no other attempt can succeed after it.
            tx._discard()
            receipt = _receipts.of_refusal(refusal)
        tx._put_receipt(key, receipt)
        return receipt

    if first := await store.read(key):
        return _receipts.outcome(first.value), False
    receipt, is_committed = await transact(store, id, with_receipt)
    if is_committed:
        return _receipts.outcome(receipt), True
    if first := await store.read(key):
        return _receipts.outcome(first.value), False
    raise OutriggerError(f"{id!r} was already done, but its outcome is unknown: {key!r} is missing")


async def transact_step(
    store: AsyncStore,
    step_key: str,
    token: Callable[[], str],
    work: Callable[[AsyncTransaction], Awaitable[str]],
) -> str:
    """Commits the step of a workflow once. `work` returns the JSON of its result, as this does.

    Unlike `transact_once`, it stores no refusal, so that an operator can retry the step.
    """
    id = f"step-{step_key}"
    key = _receipts.PREFIX + id

    async def with_receipt(tx: AsyncTransaction) -> str:
        result = await work(tx)
        tx._put_receipt(key, {"result": json.loads(result)})
        tx._metadata["workflowStep"] = token()
        return result

    failure: Exception = OutriggerError(f"the step was already done, but {key!r} is missing")
    first = await store.read(key)
    if first is None:
        try:
            result, is_committed = await transact(store, id, with_receipt)
            if is_committed:
                return result
        except OutriggerError as error:
            failure = error
        # Its commit may have happened after all, or that of an attempt which was thought lost.
        first = await store.read(key)
    if first is None:
        raise failure
    return encode(_receipts.outcome(first.value)).decode()
