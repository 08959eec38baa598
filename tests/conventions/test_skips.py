"""CI fails when a test, or a whole file, skips for a reason that is not expected."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

RUN = "import pytest, sys; from tests.support.skips import StrictSkips; sys.exit(pytest.main([], [StrictSkips()]))"


@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("def test(): pytest.skip('needs root')", 0),
        ("def test(): pytest.skip('it is slow')", 1),
        ("pytest.importorskip('a_forgotten_package')", 1),
    ],
)
def test_only_listed_reasons_pass(code, status, tmp_path):
    (tmp_path / "test_skipping.py").write_text(f"import pytest\n{code}\n")
    (tmp_path / "test_passing.py").write_text("def test(): pass\n")
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = subprocess.run([sys.executable, "-c", RUN], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert run.returncode == status
    assert run.stdout.count("UNEXPECTED SKIP") == status
