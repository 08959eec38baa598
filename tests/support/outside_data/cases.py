"""Finds the files of other projects for a test. A case that lacks its file is still collected, skips, and is counted.

A source's clone comes first. Without one, a machine that has no network can use the *sample* in the folder that
`KVSTORE_TEST_DATA` names: a folder for each source with some of its files, and cases that were transcribed to JSON.
"""

import json
import os
from pathlib import Path

import pytest

from tests.support.outside_data.sources import COMMAND, SOURCES

SAMPLE = Path(os.environ.get("KVSTORE_TEST_DATA") or "/nonexistent/KVSTORE_TEST_DATA").absolute()
NOT_CLONED = "lacks outside data that can be cloned"
NOT_TRANSCRIBED = "lacks outside data that was transcribed"


def published(source, path):
    """Return a file or folder by its path in the repository, or skip the test. With a clone, no test skips."""
    clone = SOURCES[source].clone
    if clone.exists():
        return clone / path

    copies = list((SAMPLE / source).rglob(Path(path).name))
    if len(copies) != 1:
        pytest.skip(NOT_CLONED)
    return copies[0]


def published_cases(source, found, total):
    """Return the cases of a test with one parameter, and a skipping one for each of the `total` that is missing."""
    is_cloned = SOURCES[source].clone.exists()
    assert len(found) == total or not is_cloned, f"the clone of {source} has {len(found)} cases instead of {total}"
    return _filled_up(found, total, source, NOT_CLONED)


def transcription(file):
    """Return the contents of a JSON file that only the sample has, or an empty list."""
    path = SAMPLE / file
    return json.loads(path.read_text(encoding="utf-8")) if path.exists() else []


def transcribed(file):
    """Return the contents of such a file, or skip the test."""
    return transcription(file) or pytest.skip(NOT_TRANSCRIBED)


def transcribed_cases(found, total):
    """Like `published_cases`, for the cases of a transcription."""
    assert len(found) in (0, total), f"the transcription has {len(found)} cases instead of {total}"
    return _filled_up(found, total, "transcription", NOT_TRANSCRIBED)


def _filled_up(found, total, name, reason):
    skip = pytest.mark.skip(reason=reason)
    return [*found, *(pytest.param(None, marks=skip, id=f"{name}/missing-{n}") for n in range(len(found), total))]


class MissingCases:
    """A pytest plugin that says at the end of a run how many of its cases lacked their data."""

    def pytest_terminal_summary(self, terminalreporter):
        reasons = [report.longrepr[2] for report in terminalreporter.stats.get("skipped", ())]
        remedies = {NOT_CLONED: f"`{COMMAND}` clones it", NOT_TRANSCRIBED: "it is transcribed, and not published"}

        for reason, remedy in remedies.items():
            if count := reasons.count(f"Skipped: {reason}"):
                terminalreporter.line(f"Cases that lacked the data of other projects: {count}; {remedy}.", yellow=True)
