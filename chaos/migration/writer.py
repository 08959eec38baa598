"""Runs `old_cluster.py` on the code of 0.9, in a process of its own."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from chaos.migration.records import OldCluster
from chaos.mixed_versions.revisions import ROOT

WRITING_REVISION: Final = "c4618ca9e"
"""The last release that can write every old level. It stays when there are newer ones."""
Writer = Callable[[int, int], OldCluster]
"""Returns the cluster of a level and a seed."""


@contextmanager
def old_writer(tree: Path) -> Iterator[Writer]:
    """Yield a writer that runs the package in `tree`, a checkout of `WRITING_REVISION`."""
    environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{ROOT}"}
    command = [sys.executable, "-P", "-m", "chaos.migration.old_cluster"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True) as process:

        def write(level: int, seed: int) -> OldCluster:
            assert process.stdout is not None, "it is a pipe"
            print(level, seed, file=process.stdin, flush=True)
            if not (line := process.stdout.readline()):
                raise RuntimeError(f"the code of 0.9 has failed to write level {level} with seed {seed}")
            return msgspec.json.decode(line, type=OldCluster)

        try:
            yield write
        finally:
            process.kill()
