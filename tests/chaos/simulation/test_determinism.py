"""A seed of each mode gives the same trace in any interpreter."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.simulation.run import DRAW_FUNCTIONS
from tests.support.seeds import heavy_after

ROOT = Path(__file__).parents[3]
COMBINED = ["split-crdt", "split-merge"]
"""Other modes have each of their parts."""
MODES = [mode for mode in DRAW_FUNCTIONS if mode not in COMBINED and not mode.startswith("large-")]
"""The large ones run the same code on more nodes, for ten times the CPU time."""
SCRIPT = """
import sys
from chaos.simulation.run import run_seed
for mode in sys.argv[1:]:
    print(mode, run_seed(1007, 1, mode=mode).digest)
"""


@pytest.mark.timeout(600)
@pytest.mark.parametrize("modes", heavy_after(1, [MODES, COMBINED]), ids=["basic", "combined"])
def test_traces_are_equal_in_interpreters_with_different_hash_seeds(modes) -> None:
    def digests(hash_seed: str) -> list[str]:
        path = os.pathsep.join([str(ROOT), *filter(None, sys.path)])
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": path}
        command = [sys.executable, "-c", SCRIPT, *modes]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout.splitlines()

    first = digests("1")
    assert len({line.split()[-1] for line in first}) == len(modes)
    assert first == digests("2")
