"""Puts the binary that `WHEEL_BINARY` names into the wheel, as the command `outrigger`.

`WHEEL_PLATFORM` is its platform tag, such as `manylinux_2_28_x86_64`; by default, this machine's.
`WHEEL_COMPANION` is a folder with `outrigger-components` and its licences, which are added too.
"""

import os
import re
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

COMPANION = "outrigger-components"
LICENCES = f"{COMPANION}.licences.txt"


class BinaryHook(BuildHookInterface):  # type: ignore[type-arg]  # differs between versions
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if binary := os.environ.get("WHEEL_BINARY"):
            platform = os.environ.get("WHEEL_PLATFORM") or sysconfig.get_platform()
            command = "outrigger.exe" if binary.endswith(".exe") else "outrigger"
            build_data["shared_scripts"] = {str(Path(binary).resolve(strict=True)): command}
            build_data["tag"] = f"py3-none-{re.sub(r'[-.]', '_', platform)}"
            build_data["pure_python"] = False
            if companion := os.environ.get("WHEEL_COMPANION"):
                folder = Path(companion).resolve(strict=True)
                build_data["shared_scripts"][str(folder / COMPANION)] = COMPANION
                build_data["extra_metadata"] = {str(folder / LICENCES): LICENCES}
