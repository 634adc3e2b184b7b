"""The requests of a worker: one long response brings its work, and others deliver its results."""

import json
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from http import HTTPStatus

from outrigger import _wire
from outrigger._errors import OutriggerError
from outrigger._http import Encoded
from outrigger._sync.api import Api
from outrigger._time import pauses
from outrigger._values import encode
from outrigger._workflows.lines import Lines

# The runtime sends a ping every ten seconds.
SILENCE_SECONDS = 35
BATCH_BYTES = 1 << 20
# A worker that stops gives up on its last results if its runtime is away for this long.
LAST_RESULTS_SECONDS = 5

log = logging.getLogger("outrigger")


class Connection:
    """Connects, and connects again, until it is drained. It has two threads."""

    def __init__(
        self,
        api: Api,
        options: _wire.ConnectWorkerBody,
        on_item: Callable[[_wire.WorkerItem, int], None],
    ) -> None:
        self.drained = threading.Event()
        """Set when no more work will come."""
        self._api = api
        self._options = options
        self._on_item = on_item
        self._worker = ""
        self._is_draining = False
        self._is_closed = False
        self._must_post = False
        # The list of the request that each belongs in, its token, and its JSON.
        self._results: deque[tuple[str, str, bytes]] = deque()
        self._changed = threading.Condition()
        self._hang_up: Callable[[], None] = lambda: None
        self._sender = threading.Thread(target=self._send, name="outrigger-results", daemon=True)

    def start(self) -> None:
        self._sender.start()
        threading.Thread(target=self._receive, name="outrigger-work", daemon=True).start()

    def respond(self, kind: str, result: _wire.TurnResult | _wire.StepResult) -> None:
        entry = (kind, result["token"], encode(result))
        with self._changed:
            self._results.append(entry)
            self._changed.notify()

    def drain(self) -> None:
        self._is_draining = True
        self._post_soon()

    def close(self) -> None:
        """Delivers the results that are left, and hangs up."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        self._sender.join(LAST_RESULTS_SECONDS)
        self._hang_up()

    def _post_soon(self) -> None:
        with self._changed:
            self._must_post = True
            self._changed.notify()

    def _receive(self) -> None:
        backoff = pauses()
        last_failure = ""
        while not self._is_draining:
            try:
                for _ in self._read():
                    backoff = pauses()
                    last_failure = ""
            except OutriggerError as error:
                if error.message != last_failure and not self._is_draining:
                    log.warning("the worker has no connection, and keeps trying: %s", error)
                last_failure = error.message
            time.sleep(next(backoff))
        self.drained.set()

    def _read(self) -> Iterator[None]:
        """Passes the items of one connection on. Yields once it is connected."""
        max_bytes = 0
        lines = Lines(self._api, _wire.connect_worker(), self._options, SILENCE_SECONDS)
        self._hang_up = lines.hang_up
        for line in lines:
            item: _wire.WorkerItem = json.loads(line)
            if hello := item.get("hello"):
                self._worker = hello["worker"]
                max_bytes = hello["maxBytes"]
                yield
            if item.get("turn") or item.get("step"):
                self._on_item(item, max_bytes)
            elif item.get("drained"):
                self.drained.set()
            else:
                # The answer to a ping. After a hello, it tells the runtime of a drain.
                self._post_soon()

    def _send(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._results or self._must_post or self._is_closed)
                if self._is_closed and not self._results:
                    return
                self._must_post = False
                batch = self._take_batch()
            if self._worker:
                self._post(batch)

    def _take_batch(self) -> list[tuple[str, str, bytes]]:
        batch: list[tuple[str, str, bytes]] = []
        size = 0
        while self._results and (not batch or size + len(self._results[0][2]) <= BATCH_BYTES):
            batch.append(self._results.popleft())
            size += len(batch[-1][2])
        return batch

    def _post(self, batch: list[tuple[str, str, bytes]]) -> None:
        turns = b",".join(text for kind, _, text in batch if kind == "turns")
        steps = b",".join(text for kind, _, text in batch if kind == "steps")
        for pause in pauses():
            body = b'{"turns":[%b],"steps":[%b],"drain":%b}' % (
                turns,
                steps,
                encode(self._is_draining),
            )
            try:
                self._api.send(_wire.post_worker_results(self._worker), Encoded(body))
                return
            except OutriggerError as error:
                if error.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE):
                    return self._split(batch, error)
                if not batch and self.drained.is_set():
                    return
            time.sleep(pause)

    def _split(self, batch: list[tuple[str, str, bytes]], refusal: OutriggerError) -> None:
        """Finds the result that the runtime does not accept, and sends an error in its place."""
        if len(batch) != 1:
            for result in batch:
                self._post([result])
            return
        [(kind, token, _)] = batch
        error = {"type": "InvalidValue", "message": f"the runtime refuses the result: {refusal}"}
        replacement = encode({"token": token, "outcome": "raised", "error": error})
        if replacement != batch[0][2]:
            self._post([(kind, token, replacement)])
