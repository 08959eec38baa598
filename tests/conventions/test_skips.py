"""CI fails when a test, or a whole file, skips for a reason that is not expected. Missing data is counted."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

RUN = """
import pytest
from tests.support.outside_data.cases import MissingCases
from tests.support.skips import StrictSkips

raise SystemExit(pytest.main([], [StrictSkips(), MissingCases()]))
"""


def run_pytest(folder):
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run([sys.executable, "-c", RUN], cwd=folder, env=variables, capture_output=True, text=True)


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
    run = run_pytest(tmp_path)
    assert run.returncode == status
    assert run.stdout.count("UNEXPECTED SKIP") == status


LACKING = """
import pytest
from tests.support.outside_data import cases, sources

sources.CLONES = cases.SAMPLE = cases.SAMPLE / "missing"

@pytest.mark.parametrize("case", cases.published_cases("porcupine", ["found"], 5) + cases.transcribed_cases([], 2))
def test_cases(case): pass

def test_file(): cases.published("elle", "history.edn")
"""


def test_a_run_says_how_many_cases_lack_outside_data(tmp_path):
    (tmp_path / "test_lacking.py").write_text(LACKING)
    run = run_pytest(tmp_path)

    assert run.returncode == 0, run.stdout
    assert "other projects: 5; `python3 -m tests.support.outside_data` clones it" in run.stdout
    assert "other projects: 2; it is transcribed" in run.stdout
