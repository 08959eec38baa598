"""Runs a part, and keeps its log and its result."""

import hashlib
import json
import os
import re
import subprocess
import time
from typing import NamedTuple

import pytest

from chaos.mixed_versions.revisions import ROOT
from tests.support.all_checks.programs import provide

PASSED, FAILED, COULD_NOT_RUN = "passed", "failed", "could not run"


class Result(NamedTuple):
    outcome: str
    summary: str
    seconds: float
    code: str
    command: list[str]


def current_code():
    """Return the commit, with a digest of uncommitted changes. The campaign's own figures do not count."""

    def git(*words):
        return subprocess.check_output(["git", *words], cwd=ROOT)

    commit = git("rev-parse", "--short", "HEAD").decode().strip()
    changes = git("diff", "HEAD", "--", ":!chaos/campaigns/totals.json")

    # pytest also runs the files that git does not track yet.
    untracked = git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")[:-1]
    for name in untracked:
        file = ROOT / os.fsdecode(name)
        changes += name + (file.read_bytes() if file.is_file() else b"")

    return f"{commit}+{hashlib.sha256(changes).hexdigest()[:6]}" if changes else commit


class Runs:
    """The last run of each part, in a folder."""

    def __init__(self, folder, code):
        self._folder = folder
        self._code = code

    def log_of(self, part):
        return self._folder / f"{part.name}.log"

    def _result_file(self, part):
        return self._folder / f"{part.name}.json"

    def result_of(self, part):
        file = self._result_file(part)
        return Result(**json.loads(file.read_text())) if file.exists() else None

    def has_passed(self, part):
        """Return whether the same command has passed on the present code."""
        last = self.result_of(part)
        return last is not None and (last.outcome, last.code, last.command) == (PASSED, self._code, list(part.command))

    def run(self, part):
        file = self._result_file(part)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)  # an interrupted part has no result

        began = time.monotonic()
        with self.log_of(part).open("wb") as log:
            outcome, summary = self._set_up_and_run(part, log)
        result = Result(outcome, summary, time.monotonic() - began, self._code, list(part.command))
        file.write_text(json.dumps(result._asdict()))
        return result

    def _set_up_and_run(self, part, log):
        for program in (*part.needs, *part.uses):
            remedy = provide(program, self._folder / "programs", log)
            if remedy and program in part.needs:
                return COULD_NOT_RUN, remedy
        if part.setup and _execute(part.setup, log) != 0:
            return COULD_NOT_RUN, self._last_line(part)

        status = _execute(part.command, log)
        summary = self._last_line(part)
        if status == pytest.ExitCode.NO_TESTS_COLLECTED and part.name.startswith("heavy/"):
            return PASSED, "has no heavy tests"
        if status != 0:
            return FAILED, summary
        has_only_skipped = re.match(r"\d+ skipped", summary)  # pytest names passed tests first
        return COULD_NOT_RUN if has_only_skipped else PASSED, summary

    def _last_line(self, part):
        return self.log_of(part).read_text(errors="replace").strip().rpartition("\n")[2].strip("= ")


def _execute(command, log):
    process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        return process.wait()
    except KeyboardInterrupt:
        process.wait()  # it has received the Ctrl-C too, and stops its nodes
        raise
