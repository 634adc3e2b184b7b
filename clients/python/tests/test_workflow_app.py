"""A worker inside the FastAPI adapter, and the replay of what it has stored."""

import asyncio
import os
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from workflow_app import greet, visit

from outrigger import Context
from outrigger.testing import Runtime, replay

# JSON has this separator of lines unescaped in its strings.
NAME = "ada\u2028"


@pytest.mark.outrigger(run_file="tests/workflows.yaml")
def test_the_adapter_runs_workflows_whose_export_replays(
    runtime: Runtime, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = runtime.client.workflows.start(visit, "bea")
    runtime.advance("2h")
    assert ended.result(timeout=10) == "hello hello bea"
    runtime.client.workflows.start(visit, NAME, tags={"name": NAME})
    runtime.settle()

    port = str(urlsplit(runtime.endpoint).port)
    binary = os.environ.get("OUTRIGGER_BIN", "outrigger")
    export = tmp_path / "export.jsonl"
    export.write_bytes(
        subprocess.check_output([binary, "workflow", "export", "--dapr-http-port", port])
    )
    assert NAME.encode() in export.read_bytes()

    async def in_a_task() -> int:
        return replay(export)

    assert asyncio.run(in_a_task()) == 2

    async def changed(ctx: Context, name: str) -> None:
        await ctx.step(greet, "somebody else")

    monkeypatch.setattr(visit, "function", changed)
    with pytest.raises(AssertionError, match=r"test_workflow_app.py:\d+ asks for the step greet"):
        replay(export)
