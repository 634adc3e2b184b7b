"""`outrigger simulate` on the project of `outrigger new`, which has a durable function."""

import os
import shutil
import subprocess
from pathlib import Path

from outrigger.testing._process import find_binary

LIBRARY = Path(__file__).parents[1]
NOTHING_FOUND = 0
NOTHING_FOUND_WITHIN_BUDGET = 7


def test_the_scenario_survives_faults(tmp_path: Path) -> None:
    project = shutil.copytree(LIBRARY / "template", tmp_path / "project")
    command = [find_binary(), "simulate", "-f", "dapr.yaml", "--depth", "1", "--budget", "30s"]
    command += ["--scenario", "python scenario.py", "--check", "python check.py"]
    environment = os.environ | {"PYTHONPATH": str(LIBRARY)}
    run = subprocess.run(
        command, cwd=project, env=environment, capture_output=True, text=True, check=False
    )
    assert run.returncode in (NOTHING_FOUND, NOTHING_FOUND_WITHIN_BUDGET), run.stdout + run.stderr
