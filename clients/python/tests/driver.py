"""Feeds turns to an instance of a workflow, and keeps its history as the runtime does."""

import copy
import json
from typing import Any

from outrigger import Context
from outrigger._workflows import guard
from outrigger._workflows.instance import DEFAULT_MAX_BYTES, Instance
from outrigger._workflows.turns import _run

TURN_MILLIS = 1000
CANCEL = {"type": "cancel"}
Json = dict[str, Any]


def done(number: int, value: object = None) -> Json:
    return {"type": "done", "number": number, "value": json.dumps(value)}


def failed(number: int, key: str, kind: str = "OSError") -> Json:
    error = {"type": kind, "message": "no", "permanent": kind == "Rejected"}
    return {"type": "failed", "number": number, "id": key, "error": error}


def signal(name: str, value: object = None) -> Json:
    return {"type": "signal", "name": name, "value": json.dumps(value)}


def update(name: str, id: str, value: object = None) -> Json:
    return {"type": "update", "name": name, "id": id, "value": json.dumps(value)}


def inputs(result: Json) -> list[Any]:
    return [json.loads(one["input"]) for one in result["commands"] if one["type"] == "step"]


class Driver:
    """With `is_cached=False`, each turn gets a new instance, which replays the history."""

    def __init__(self, workflow: Any, *, is_cached: bool = True) -> None:
        guard.install()
        self.history: list[Json] = []
        self._workflow = workflow
        self._is_cached = is_cached
        self._instance: Instance | None = None
        # The events of a turn that has paused the instance come again with the next.
        self._inbox: list[Json] = []
        # Tests count commands from 1. The instance's own numbers may differ, since a replay does
        # not see that of the answer to an unhandled update.
        self._numbers: list[int] = []

    def start(self, input: object = None) -> Json:
        return self.turn({"type": "start", "name": self._workflow.name, "value": json.dumps(input)})

    def turn(self, *events: Json) -> Json:
        for event in events:
            number = {"number": self._numbers[event["number"] - 1]} if "number" in event else {}
            self._inbox.append(event | number)
        time = TURN_MILLIS * (len(self.history) + 1)
        turn = {"time": time, "events": self._inbox, "commands": []}
        result = self._run(next=copy.deepcopy(turn))
        if "commands" in result:
            self._store(turn, result["commands"])
            self._inbox = []
        if "withdrawn" in result:
            counts = {number: count for count, number in enumerate(self._numbers, 1)}
            result["withdrawn"] = [counts[number] for number in result["withdrawn"]]
        if result["outcome"] != "waiting" or not self._is_cached:
            self.evict()
        return result

    def query(self, name: str) -> Json:
        return self._run(query={"name": name})

    def evict(self) -> None:
        if self._instance:
            self._instance.close()
        self._instance = None

    def _run(self, **work: Json) -> Json:
        history = [] if self._instance else copy.deepcopy(self.history)
        workflows = {self._workflow.name: self._workflow}
        self._instance = self._instance or Instance("id", "run", workflows, Context)
        item: Any = {"token": "token", "history": history, **work}
        return copy.deepcopy(dict(_run(self._instance, item, DEFAULT_MAX_BYTES)))

    def _store(self, turn: Json, commands: list[Json]) -> None:
        for command in commands:
            stored = {name: command.get(name) for name in ("type", "number", "name", "input")}
            self._numbers.append(command["number"])
            command["number"] = len(self._numbers)
            if command["type"] == "step":
                stored["id"] = command.get("id") or f"key-{command['number']}"
            if command.get("error", {}).get("type") == "Unhandled":
                turn["events"] = [one for one in turn["events"] if one.get("id") != command["name"]]
            else:
                turn["commands"].append(stored)
        self.history.append(turn)
