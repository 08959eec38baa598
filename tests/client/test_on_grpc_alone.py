"""Runs the client's tests on real nodes a second time, with `transport="grpc"`.

CI has a sample in `tests/server/sessions`, and the slow link has its own parameter.
"""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ABOUT_BOTH_TRANSPORTS = ("test_config.py", "test_framed_transport.py", "test_slow_link.py", Path(__file__).name)
FILES = [
    str(file.relative_to(ROOT))
    for folder in ("tests/client", "tests/layers", "tests/end_to_end/data")
    for file in sorted((ROOT / folder).rglob("test_*.py"))
    if file.name not in ABOUT_BOTH_TRANSPORTS
    and any(word in file.read_text(encoding="utf-8") for word in ("mark.cluster", "running_cluster"))
]
pytestmark = [pytest.mark.heavy, pytest.mark.cluster]


@pytest.mark.parametrize("file", FILES)
def test_a_file_passes_on_grpc_alone(file):
    command = [sys.executable, "-m", "pytest", "-q", "--grpc-alone", "-m", "not heavy", file]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode in (0, pytest.ExitCode.NO_TESTS_COLLECTED)
