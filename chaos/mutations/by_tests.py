"""Detects broken rules by tests. pytest collects once, and each rule then runs its tests in a forked process."""

import os
import tempfile
from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from pathlib import Path
from unittest import mock

import pytest

from chaos.mutations.forks import map_in_forks
from chaos.mutations.results import PROCESS_DIED, Detection
from chaos.mutations.rules import RULES
from chaos.mutations.usage import MISFIT_ERRORS

OPTIONS = (
    *("-qq", "--no-summary", "--tb=no", "--capture=sys", "--hypothesis-profile=mutants"),
    *("-p", "no:cacheprovider"),
    *("-m", "not cluster"),  # real nodes are other processes, in which the rule would be intact
    *("-W", "ignore::pytest.PytestAssertRewriteWarning"),  # kvstore has a plugin, and is imported already
)


class MutantSession:
    """A pytest plugin that replaces the loop over the tests with one over the rules."""

    def __init__(
        self, names: Sequence[str], report: Callable[[Detection], None], processes: int, *, only_marked: bool
    ) -> None:
        self._names = names
        self._report = report
        self._processes = processes
        self._only_marked = only_marked
        self._items: dict[str, pytest.Item] = {}
        self._passes: dict[str, bool] = {}
        self._obstacles: list[str] = []
        """Why files were not collected, or tests were skipped."""
        self._error: BaseException | None = None

    def run(self, paths: Iterable[Path | str]) -> None:
        """Collect these tests, and report the result of each rule."""
        with tempfile.TemporaryDirectory() as folder, mock.patch.dict(os.environ, PYTEST_DEBUG_TEMPROOT=folder):
            status = pytest.main([*OPTIONS, *map(str, paths)], plugins=[self])
        if status == pytest.ExitCode.INTERRUPTED:
            raise KeyboardInterrupt

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._obstacles.append(f"{report.nodeid}: {report.longreprtext.splitlines()[-1]}")

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.excinfo is None:
            return
        if call.excinfo.errisinstance(pytest.skip.Exception):
            self._obstacles.append(f"{item.nodeid}: skipped: {call.excinfo.value}")
        elif self._error is None:
            self._error = call.excinfo.value

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self._items = {item.nodeid: item for item in session.items}
        for name, result in map_in_forks(self._detect, self._names, self._processes):
            detection = result or Detection(name, message=PROCESS_DIED)
            if detection.check and not self._passes_intact(detection.check):
                detection = Detection(name, message=f"{detection.check} also fails with the rule intact")
            self._report(detection)
        return True

    def _tests_of(self, name: str) -> list[pytest.Item]:
        return [
            item
            for item in self._items.values()
            if not self._only_marked or any(name in marker.args for marker in item.iter_markers("detects"))
        ]

    def _detect(self, name: str) -> Detection:
        tests = self._tests_of(name)
        if not tests:
            return Detection(name, message="; ".join(["no test was collected", *self._obstacles]))
        self._obstacles.clear()
        with RULES[name].broken() as usage:
            failed = self._first_failure(tests)
        if not failed:
            return Detection(name, message="; ".join([usage.problem or "its tests pass", *self._obstacles]))

        message = f"{type(self._error).__name__}: {self._error}"
        if usage.problem:  # the test may have failed before it came to the patch, as by a timeout
            return Detection(name, message=f"{usage.problem}; {failed} raises {message}")
        if _is_inconclusive(self._error):
            return Detection(name, message=f"the patch may be out of date: {failed} raises {message}")
        return Detection(name, None, failed, message)

    def _first_failure(self, tests: list[pytest.Item]) -> str:
        """Run tests until one fails, and return its id."""
        for item, following in zip_longest(tests, tests[1:]):
            item.config.option.maxfail = 1  # pytest then tears down all fixtures after a failure
            item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
            if self._error is not None:
                return item.nodeid
        return ""

    def _passes_intact(self, test: str) -> bool:
        if test not in self._passes:
            [(_, failed)] = map_in_forks(self._first_failure, [[self._items[test]]])
            self._passes[test] = failed == ""
        return self._passes[test]


def _is_inconclusive(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_inconclusive, error.exceptions))
    if error is None:
        return False
    return type(error) in (*MISFIT_ERRORS, MemoryError) or _is_inconclusive(error.__cause__)
