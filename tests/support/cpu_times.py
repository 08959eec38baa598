"""Records the CPU time of each test, and prints the files that cost the most."""

import json
import os
from collections import Counter

import pytest

FILES_SHOWN = 15
FILES_MIN = 30
"""A run of fewer files prints no table."""


def cpu_seconds():
    """The CPU time of this process and of the children that it has waited for, which excludes forked processes."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


class CpuTimes:
    """A pytest plugin. A worker attaches the time to its reports, and the main process adds it up."""

    def __init__(self, path):
        self._path = path
        self._measured_until = 0.0
        self._cpu = Counter()
        self._elapsed = Counter()

    def pytest_runtest_logstart(self):
        self._measured_until = cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        now = cpu_seconds()
        report.cpu_seconds = now - self._measured_until
        self._measured_until = now
        return report

    def pytest_runtest_logreport(self, report):
        # The report of a crashed worker has no time.
        self._cpu[report.nodeid] += getattr(report, "cpu_seconds", 0.0)
        self._elapsed[report.nodeid] += report.duration

    def pytest_terminal_summary(self, terminalreporter):
        cpu = by_file(self._cpu)
        elapsed = by_file(self._elapsed)
        if len(cpu) < FILES_MIN:
            return

        terminalreporter.section(f"{cpu.total():.0f} s of CPU time; the most expensive files")
        for file, seconds in cpu.most_common(FILES_SHOWN):
            terminalreporter.line(f"{seconds:6.1f} s CPU {elapsed[file]:6.1f} s elapsed  {file}")

        tests = {
            test: {"cpu": round(self._cpu[test], 2), "elapsed": round(self._elapsed[test], 2)} for test in self._cpu
        }
        self._path.parent.mkdir(exist_ok=True)
        self._path.write_text(json.dumps(tests, indent=0), encoding="utf-8")
        terminalreporter.line(f"The time of each test is in {self._path}.")


def by_file(seconds_by_test):
    files = Counter()
    for test, seconds in seconds_by_test.items():
        files[test.partition("::")[0]] += seconds
    return files
