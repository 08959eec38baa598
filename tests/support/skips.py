"""Fails a run in which a test skipped for a reason that tests/expected_skips.txt does not list."""

import re
from pathlib import Path

import pytest

EXPECTED = Path(__file__).parents[1] / "expected_skips.txt"


class StrictSkips:
    """A pytest plugin."""

    def __init__(self):
        lines = EXPECTED.read_text(encoding="utf-8").splitlines()
        self._expected = [re.compile(line) for line in lines if line and not line.startswith("#")]
        self._unexpected = {}

    def pytest_runtest_logreport(self, report):
        if report.skipped and not hasattr(report, "wasxfail"):
            reason = report.longrepr[2].removeprefix("Skipped: ")
            if not any(pattern.search(reason) for pattern in self._expected):
                self._unexpected[report.nodeid] = reason

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session):
        if self._unexpected and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        for test, reason in self._unexpected.items():
            terminalreporter.line(f"UNEXPECTED SKIP {test}: {reason}; the exit status will be 1", red=True)
