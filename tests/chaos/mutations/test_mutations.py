"""`chaos mutants` accepts a failure only if the broken rule has caused it."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.mutations import by_seeds
from chaos.mutations.forks import MEMORY_BYTES_MAX
from chaos.mutations.markers import ROOT
from chaos.mutations.patching import Rule, do_nothing, replace_with
from chaos.mutations.results import Detection, Results
from chaos.mutations.rules import RULES
from chaos.simulation.process_pool import limit_memory
from chaos.simulation.run import DRAW_FUNCTIONS, Report
from kvstore.storage import entry_log

PRODUCT = """
import os, sys
from chaos.mutations import command, markers
from chaos.mutations.patching import Rule, replace_with

def answer(): return 42
def unused(): pass

command.RULES.clear()
for name, target, replacement in [
    ("wrong", "answer", lambda: 41),
    ("harmless", "answer", lambda: 42),
    ("bypassed", "unused", lambda: None),
    ("stale", "answer", lambda: os.renamed),
    ("fatal", "answer", lambda: os._exit(1)),
    ("red", "answer", lambda: 41),
    ("unreached", "unused", lambda: None),
]:
    command.RULES[name] = Rule(name, "A rule.", replace_with(sys.modules[__name__], target, replacement))
markers.ROOT = markers.Path.cwd()
command.mutants()
"""
TESTS = """
import __main__ as product, contextlib, pytest

MARK("red", "unreached")
def test_that_always_fails():
    assert product.answer() == 0

MARK("wrong", "harmless", "bypassed", "stale", "fatal")
def test_answer():
    found = None
    with contextlib.suppress(AttributeError):
        found = product.answer()
    assert found == 42
""".replace("MARK", "@pytest.mark.detects")


def test_every_rule_names_a_mode_of_the_simulator():
    assert {rule.mode for rule in RULES.values()} <= DRAW_FUNCTIONS.keys()


def test_only_a_failure_that_the_patch_causes_is_a_detection(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_answer.py").write_text(TESTS)
    (tmp_path / "conftest.py").write_text("import hypothesis; hypothesis.settings.register_profile('mutants')")
    cache = tmp_path / ".cache/mutants"
    Results(cache).add(Detection("harmless", 7, "an earlier run"))

    def run(*options):
        command = [sys.executable, "-c", PRODUCT, *options]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 1 and "invalid" in done.stdout, done.stderr
        return dict(line.split(maxsplit=1) for line in done.stdout.splitlines() if line)

    lines = run("--processes", "2", "--write")
    assert lines["wrong"] == "detected by tests/test_answer.py::test_answer"
    assert "its tests pass" in lines["harmless"]
    assert "never called: unused" in lines["bypassed"]
    assert "out of date: AttributeError" in lines["stale"]
    assert "without a result" in lines["fatal"]
    assert "also fails with the rule intact" in lines["red"]
    assert "never called: unused; tests/test_answer.py::test_that_always_fails raises" in lines["unreached"]
    assert lines["invalid:"].startswith("6 of 7")
    assert "| wrong | A rule. | tests/test_answer.py::test_answer |" in (cache / "results.md").read_text()
    assert Results(cache).seeds == {"harmless": 7}
    assert run("--missing", "wrong", "harmless").keys() == {"harmless", "invalid:"}


def test_a_marked_test_of_this_suite_detects_its_rule(tmp_path):
    command = [sys.executable, "-m", "chaos", "mutants", "learner-wakes-its-group", "--cache", tmp_path]
    assert "detected by tests/" in subprocess.check_output(command, cwd=ROOT, text=True)


def test_a_search_begins_with_the_cached_seed_and_can_demand_the_recorded_check(monkeypatch):
    tried = []

    def run(seed, seconds, mode):
        tried.append(seed)
        with suppress(TypeError):  # raised by the original
            entry_log.put_hard_state()
            return Report(seed, {3: "progress", 5: "log matching", 50: "progress"}.get(seed, ""))
        return Report(seed, {50: "progress"}.get(seed, ""))

    monkeypatch.setitem(RULES, "rule", Rule("rule", "", replace_with(entry_log, "put_hard_state", do_nothing)))
    monkeypatch.setitem(by_seeds.CHECKS, "rule", "log matching")
    monkeypatch.setattr(by_seeds, "run_seed", run)
    assert by_seeds.search("rule", range(8), 1, 3, same_check=False).seed == 3
    assert tried == [3, 3]
    assert by_seeds.search("rule", range(8), 1, 3, same_check=True).seed == 5
    assert "rule intact" in by_seeds.search("rule", range(8), 1, 50, same_check=False).message
    tried.clear()
    assert not by_seeds.search("rule", range(2), 1, 60, same_check=False).check
    assert len(tried) == 2


@pytest.mark.heavy
@pytest.mark.parametrize(
    "name", ["promises-wait", "writes-merge", "causes-first", "primary-decides", "updates-take-dots", "feeds-are-whole"]
)
def test_the_simulator_detects_a_broken_rule(name):
    assert by_seeds.detect(name, range(12), seconds=20).check


def test_a_seed_does_not_detect_a_patch_that_no_longer_fits(monkeypatch):
    outdated = Rule("outdated", "Has too few parameters.", replace_with(entry_log, "put_hard_state", lambda: None))
    monkeypatch.setitem(RULES, "outdated", outdated)
    detection = by_seeds.detect("outdated", [0], seconds=1)
    assert not detection.check and "out of date: TypeError" in detection.message


def test_a_patch_is_removed_afterwards():
    kept = entry_log.put_hard_state
    with RULES["ballot-on-disk"].broken():
        assert entry_log.put_hard_state is not kept
    assert entry_log.put_hard_state is kept


def test_the_command_names_rules_it_does_not_know():
    result = CliRunner().invoke(main, ["mutants", "no-such-rule"])
    assert result.exit_code == 2
    assert "no-such-rule" in result.output and "ballot-on-disk" in result.output


def test_the_memory_of_a_run_is_limited():
    with limit_memory(MEMORY_BYTES_MAX), pytest.raises(MemoryError):
        bytes(MEMORY_BYTES_MAX)
    assert len(bytes(MEMORY_BYTES_MAX)) == MEMORY_BYTES_MAX  # untouched pages take no memory
