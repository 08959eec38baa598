"""A seed of each mode gives the same trace in any interpreter."""

import os
import subprocess
import sys
from pathlib import Path

from chaos.simulation.run import DRAW_FUNCTIONS

ROOT = Path(__file__).parents[3]
MODES = [mode for mode in DRAW_FUNCTIONS if not mode.startswith("large-")]
"""The others run the same code on more nodes, for ten times the CPU time."""
SCRIPT = f"""
from chaos.simulation.run import run_seed
for mode in {MODES}:
    print(mode, run_seed(1000, 1, mode=mode).digest)
"""


def test_traces_are_equal_in_interpreters_with_different_hash_seeds() -> None:
    def digests(hash_seed: str) -> list[str]:
        path = os.pathsep.join([str(ROOT), *filter(None, sys.path)])
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": path}
        command = [sys.executable, "-c", SCRIPT]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout.splitlines()

    first = digests("1")
    assert len({line.split()[-1] for line in first}) == len(MODES)
    assert first == digests("2")
