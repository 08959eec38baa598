"""Runs the scripts of docs/examples as a newcomer does, and imports them for tests of their parts."""

import importlib
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.local.cluster import environment

FOLDER = Path(__file__).parents[3] / "docs" / "examples"


def run_script(name, *arguments, seconds=300):
    """Return what the script printed. It must succeed."""
    command = [sys.executable, str(FOLDER / f"{name}.py"), *map(str, arguments)]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=seconds)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def modes_of(program):
    """Return the three modes as parameters of a test. CI runs the program in the first one."""
    return [pytest.param("leader", marks=pytest.mark.program(program)), "leaderless", "multileader"]


def import_script(name):
    """Scripts import their neighbours by plain name, so their folder must be on the path."""
    if str(FOLDER) not in sys.path:
        sys.path.append(str(FOLDER))
    return importlib.import_module(name)
