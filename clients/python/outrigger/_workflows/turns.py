"""Runs the turns of a worker on one thread, and keeps the instances that may have another."""

import ctypes
import logging
import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from queue import SimpleQueue

from outrigger import _wire
from outrigger._workflows import guard, payloads, places
from outrigger._workflows.context import Context
from outrigger._workflows.definitions import Definition
from outrigger._workflows.instance import Instance, UnknownWorkflow
from outrigger._workflows.journal import Diverged

# Code that has not reached its next wait after so many looks, a second apart, counts as blocked.
# Looks are counted, and not seconds, so that a pause of the whole process does not count.
BLOCKED_LOOKS = 5

log = logging.getLogger("outrigger")

Workflows = Mapping[str, Definition]
Job = tuple[_wire.TurnItem, int]


class Blocked(BaseException):
    """Raised in a thread whose code does not reach a wait."""


class Turns:
    def __init__(
        self, workflows: Workflows, cache_size: int, respond: Callable[[_wire.TurnResult], None]
    ) -> None:
        self._workflows = workflows
        self._cache_size = cache_size
        self._respond = respond
        # By the token of their last turn, the least recently used first.
        self._cache: OrderedDict[str, Instance] = OrderedDict()
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._current: tuple[str, Instance] | None = None
        self._seen: object = None
        self._looks = 0
        self._start_thread()

    def submit(self, item: _wire.TurnItem, max_bytes: int) -> None:
        self._jobs.put((item, max_bytes))

    def close(self) -> None:
        self._jobs.put(None)

    def look(self) -> None:
        """Pauses an instance whose code is blocked, and lets the others go on in a new thread."""
        with self._lock:
            position = self._current and (self._current[0], self._current[1].activations)
            self._looks = self._looks + 1 if position and position == self._seen else 0
            self._seen = position
            frame = sys._current_frames().get(self._thread.ident or 0)
            if self._current is None or self._looks < BLOCKED_LOOKS or guard.is_debugged(frame):
                return
            token, instance = self._current
            place = places.of_stack(frame) or "the workflow"
            # This ends an endless loop. Python has no other way to stop a thread.
            # The thread cannot end while the lock is held, so its id is still its own.
            blocked = ctypes.c_ulong(self._thread.ident or 0)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(blocked, ctypes.py_object(Blocked))
            self._current = None
            self._start_thread()

        message = f"{place} blocks its worker: await something, or use a step"
        log.error("the workflow %s is paused: %s", instance.id, message)
        error: _wire.CodeError = {"type": "NotDeterministic", "message": message}
        self._respond({"token": token, "outcome": "raised", "error": error})

    def _start_thread(self) -> None:
        self._thread = threading.Thread(target=self._work, name="outrigger-turns", daemon=True)
        self._thread.start()

    def _work(self) -> None:
        # The code may have reached its wait just as it was given up.
        with suppress(Blocked):
            self._take_jobs()

    def _take_jobs(self) -> None:
        while job := self._jobs.get():
            item, max_bytes = job
            instance = self._find(item)
            if instance is None:
                self._respond({"token": item["token"], "outcome": "uncached"})
                continue

            self._current = (item["token"], instance)
            result = _run(instance, item, max_bytes)
            with self._lock:
                is_given_up = self._thread is not threading.current_thread()
                if not is_given_up:
                    self._current = None
            if is_given_up:
                return instance.close()
            self._keep(item, instance, result)
            self._respond(result)
        while self._cache:
            self._cache.popitem()[1].close()

    def _find(self, item: _wire.TurnItem) -> Instance | None:
        if after := item.get("after"):
            return self._cache.pop(after, None)
        return Instance(item["instance"], item["run"], self._workflows, Context)

    def _keep(self, item: _wire.TurnItem, instance: Instance, result: _wire.TurnResult) -> None:
        after = item.get("after")
        # An instance that has replayed further turns is no longer the one that `after` names.
        if item.get("query") and after and not item["history"]:
            self._cache[after] = instance
        elif item.get("next") and result["outcome"] == "waiting":
            self._cache[item["token"]] = instance
        else:
            instance.close()
        if len(self._cache) > self._cache_size:
            self._cache.popitem(last=False)[1].close()


def _run(instance: Instance, item: _wire.TurnItem, max_bytes: int) -> _wire.TurnResult:
    token = item["token"]
    try:
        instance.replay(item["history"], max_bytes)
        if query := item.get("query"):
            return instance.answer(token, query, max_bytes)
        if turn := item.get("next"):
            instance.advance(turn, max_bytes)
        if instance.error is not None:
            log.error("the workflow %s is paused", instance.id, exc_info=instance.error)
        return instance.result(token)
    except UnknownWorkflow as unknown:
        error: _wire.CodeError = {"type": "NotRegistered", "message": str(unknown)}
        return {"token": token, "outcome": "unknown", "error": error}
    except Diverged as divergence:
        log.error("the workflow %s does not agree with its history: %s", instance.id, divergence)
        error = {"type": "NotDeterministic", "message": str(divergence)}
        return {"token": token, "outcome": "diverged", "error": error, "number": divergence.number}
    except BaseException as failure:
        log.exception("the workflow %s is paused", instance.id)
        return {"token": token, "outcome": "raised", "error": payloads.describe(failure)}
