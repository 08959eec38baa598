"""Programs that import public names from the modules of past releases keep working."""

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest

import kvstore
from chaos.mixed_versions.revisions import RELEASES, ROOT

PINNED = Path(__file__).parent / "upgrade" / "data" / "import_paths.pinned"
RELEASED = [line.split() for line in PINNED.read_text("utf-8").splitlines()]
"""Each public name of `kvstore`, after each module that has defined it in a release."""
OTHER_NAMES = re.compile(r"kvstore\.(audit|default|error|key|merge_functions|service|v1\.Kv)\b")
"""Loggers, hosts, attributes of traces, entry points and services look like paths."""


@pytest.mark.parametrize(("module", "name"), RELEASED)
def test_a_released_path_gives_the_same_object(name: str, module: str) -> None:
    assert getattr(import_module(module), name) is getattr(kvstore, name)


@pytest.mark.parametrize("release", RELEASES)
def test_every_path_in_a_released_manual_can_be_imported(release):
    pages = ["README.md", "docs/*.md", "docs/*.py", ":!docs/internals", ":!*/architecture.md"]
    found = subprocess.run(
        ["git", "grep", "-h", "kvstore", release, "--", *pages], cwd=ROOT, capture_output=True, check=False
    )
    if found.returncode:
        pytest.skip(f"revision {release}: git does not have it")

    text = found.stdout.decode()
    paths = set(re.findall(r"(?<![\w/.-])kvstore(?:\.\w+)+", text))
    for module, names in re.findall(r"from (kvstore[\w.]*) import (\w+(?:, \w+)*)", text):
        paths.update(f"{module}.{name}" for name in names.split(", "))

    assert "kvstore.connect" in paths
    for path in sorted(paths):
        if not OTHER_NAMES.match(path):
            resolve_name(path)


def test_faults_keep_the_path_that_the_manual_showed():
    program = "from kvstore.sim import faults; from kvstore.faults import Crash; assert faults.Crash is Crash"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_former_module_can_be_the_first_import() -> None:
    program = "from kvstore.client.client import Client; import kvstore; assert Client is kvstore.Client"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_an_unknown_module_is_still_an_error() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"kvstore\.client\.nonsense"):
        import_module("kvstore.client.nonsense")
