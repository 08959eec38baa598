"""Writes the stamp of `kvstore/system/build.py` into wheels and source distributions, which have no git history.

Wheels also get the .proto files, beside the code that is generated from them.
"""

import runpy
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class StampHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._folder = TemporaryDirectory()
        if version == "editable":  # such an installation follows its checkout
            return
        build = runpy.run_path(str(Path(self.root, "kvstore/system/build.py")))
        file = Path(self._folder.name, "stamp")
        file.write_text(build["stamp"]())
        build_data["force_include"][str(file)] = build["STAMP_FILE"]
        if self.target_name == "wheel":
            build_data["force_include"][str(Path(self.root, "proto/kvstore/v1"))] = "kvstore/v1"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()
