"""Programs that import public names from the modules of past releases keep working."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import kvstore

PINNED = Path(__file__).parent / "upgrade" / "data" / "import_paths.pinned"
RELEASED = [line.split() for line in PINNED.read_text("utf-8").splitlines()]
"""Each public name of `kvstore`, after each module that has defined it in a release."""


@pytest.mark.parametrize(("module", "name"), RELEASED)
def test_a_released_path_gives_the_same_object(name: str, module: str) -> None:
    assert getattr(import_module(module), name) is getattr(kvstore, name)


def test_faults_keep_the_path_that_the_manual_showed():
    program = "from kvstore.sim import faults; from kvstore.faults import Crash; assert faults.Crash is Crash"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_former_module_can_be_the_first_import() -> None:
    program = "from kvstore.client.client import Client; import kvstore; assert Client is kvstore.Client"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_an_unknown_module_is_still_an_error() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"kvstore\.client\.nonsense"):
        import_module("kvstore.client.nonsense")
