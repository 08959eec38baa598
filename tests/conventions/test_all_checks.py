"""`tests/all.sh` leaves out no suite, continues an earlier call, and tells a failure from a part that could not run."""

import subprocess

import pytest
import yaml
from click.testing import CliRunner

from chaos.mixed_versions.revisions import ROOT
from tests.support.all_checks import __main__ as command
from tests.support.all_checks import runs
from tests.support.all_checks.parts import IN_OTHER_PARTS, Part, all_parts


def shell(script):
    return ("/bin/sh", "-c", script)


@pytest.fixture
def run(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))  # so nothing can be installed
    monkeypatch.setattr(command, "FOLDER", tmp_path)

    def run(parts, *words, code="first"):
        monkeypatch.setattr(command, "all_parts", lambda *_: parts)
        monkeypatch.setattr(command, "current_code", lambda: code)
        return CliRunner().invoke(command.main, words, catch_exceptions=False)

    return run


@pytest.mark.parametrize(
    ("part", "status", "outcome", "summary"),
    [
        (Part("a", shell("echo 2 passed, 1 skipped"), uses=("etcd",)), 0, "passed", "2 passed, 1 skipped"),
        (Part("a", shell("echo 1 failed; exit 1")), 1, "failed", "1 failed"),
        (Part("a", shell("echo no tests ran; exit 5")), 1, "failed", "no tests ran"),
        (Part("a", shell("echo 3 skipped")), 3, "could not run", "3 skipped"),
        (Part("a", shell(":"), needs=("weed",)), 3, "could not run", "install weed"),
        (Part("a", shell(":"), setup=shell("echo needs root; exit 1")), 3, "could not run", "needs root"),
    ],
)
def test_the_table_and_the_status_show_the_outcome(run, part, status, outcome, summary):
    result = run([part])
    _, row, totals = result.stdout.splitlines()
    assert result.exit_code == status and summary in row and f"1 {outcome}" in totals


def test_a_part_is_repeated_until_it_has_passed_on_the_present_code(run):
    parts = [Part("group/good", shell(":")), Part("group/bad", shell("exit 1")), Part("other", shell(":"))]

    def started(*words, **options):
        return [line.split(":")[0] for line in run(parts, *words, **options).stderr.splitlines() if "running" in line]

    assert started("group") == ["group/good", "group/bad"]
    assert started() == ["group/bad", "other"]
    assert run(parts, "other", "--table", code="second").exit_code == 3
    assert started("other", code="second") == ["other"]
    assert run(parts, "misspelt").exit_code == 2


def test_ctrl_c_ends_the_run_with_the_table(run, monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(runs, "_execute", interrupted)
    result = run([Part("a", shell(":")), Part("b", shell(":"))])
    assert result.exit_code == 3 and "2 not run" in result.stdout and "b: running" not in result.stderr


def test_a_file_that_git_does_not_track_changes_the_code(monkeypatch, tmp_path):
    monkeypatch.setattr(runs, "ROOT", tmp_path)
    git = ["git", "-C", tmp_path, "-c", "user.name=Ada", "-c", "user.email=ada@example.org", "-c", "commit.gpgsign=no"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "first"], check=True)

    codes = {runs.current_code()}
    for text in ("assert 1", "assert 0"):
        (tmp_path / "test_new.py").write_text(text)
        codes.add(runs.current_code())
    assert len(codes) == 3


def test_each_script_is_a_part_and_each_part_runs_weekly():
    parts = all_parts("cache", 1)
    scripts = {f"tests/{script.name}" for script in ROOT.glob("tests/*.sh")}
    assert scripts - {part.command[0] for part in parts} == {"tests/all.sh", "tests/run.sh", "tests/promtool.sh"}
    assert all((ROOT / file).exists() for file in IN_OTHER_PARTS)

    workflow = yaml.safe_load((ROOT / ".github/workflows/weekly.yml").read_text())
    assert set(workflow["jobs"]["checks"]["strategy"]["matrix"]["part"]) == {part.name.split("/")[0] for part in parts}
