"""Replays stored histories against today's code, without a runtime."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from outrigger._workflows import guard
from outrigger._workflows.context import Context
from outrigger._workflows.definitions import Workflow, registry
from outrigger._workflows.instance import Instance, UnknownWorkflow
from outrigger._workflows.journal import Diverged


def replay(export: str | Path) -> int:
    """Replays the instances in a file that `outrigger workflow export` has written.

    Import the workflows first. No step runs. Raises `AssertionError` with the line and the stored
    step if the code does not agree with a history. Returns the number of instances.
    """
    # As bytes, since `json` then detects the UTF-16 that PowerShell writes.
    content = Path(export).read_bytes()
    # `splitlines` would also split at characters that JSON allows in a string, such as U+2028.
    lines = content.decode(json.detect_encoding(content)).split("\n")
    exported = [json.loads(line).get("turns") for line in lines if line.strip()]
    histories = [turns for turns in exported if turns]
    if not histories:
        raise AssertionError(f"{export} has no instance of a workflow of this library")

    guard.install()
    # The caller may be a task, and no other task can run within one.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(_replay_all, histories).result()
    return len(histories)


def _replay_all(histories: list[Any]) -> None:
    workflows = {one.name: one for one in registry.values() if isinstance(one, Workflow)}
    for turns in histories:
        instance = Instance(turns["instance"], turns["run"], workflows, Context)
        try:
            instance.replay(turns["history"])
            if instance.error is not None:
                raise AssertionError(f"{instance.id} raises {instance.error!r}") from instance.error
        except (Diverged, UnknownWorkflow) as error:
            raise AssertionError(f"{instance.id} does not replay: {error}") from None
        finally:
            instance.close()
