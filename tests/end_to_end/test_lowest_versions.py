"""The oldest dependencies that pyproject.toml allows can be installed together, and run a cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[1] / "pythons.sh"
NO_PYTHON = 2


@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_the_lowest_versions_work():
    python = sys.executable if sys.version_info[:2] == (3, 11) else "python3.11"
    done = subprocess.run([SCRIPT, "--lowest", python], capture_output=True, text=True)
    if done.returncode == NO_PYTHON:
        pytest.skip("needs python3.11: some of the oldest versions have no wheels for later ones")
    if "failed: python -m pip" in done.stdout and any(sign in done.stdout for sign in ("ConnectionPool", "Retrying")):
        pytest.skip("pip cannot reach its index")
    assert done.returncode == 0, done.stdout + done.stderr
