"""Broken rules are detected, and their patches are removed afterwards."""

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.mutations import command
from chaos.mutations.command import MEMORY_BYTES_MAX, by_similarity, detect, detect_by_tests, redetect
from chaos.mutations.patching import Rule, replace_with
from chaos.mutations.rules import RULES
from chaos.mutations.table import TABLE, Detection, read_table
from chaos.simulation.process_pool import limit_memory
from chaos.simulation.run import Report, run_seed
from kvstore.replication.raft import election
from kvstore.storage import entry_log

QUICK = (
    "vote-for-longer-logs",
    "leader-counts-its-disk",
    "operations-once",
    "promises-wait",
    "expiry-by-the-log",
    "expiry-index",
    "coordinators-disk-counts-later",
    "writes-merge",
    "answers-cover-what-was-seen",
    "writers-have-not-seen-the-pile",
    "feeds-are-whole",
    "anchor-decides",
    "resources-check-fences",
    "locks-are-taken-if-absent",
    "updates-take-dots",
)


@pytest.mark.parametrize("name", QUICK)
@pytest.mark.heavy
def test_a_broken_rule_is_detected(name: str) -> None:
    """The recorded seed detects it; if a change of the code has changed that run, a similar one does."""
    seeds = by_similarity(range(100), read_table()[name].seed, RULES[name].mode)
    assert detect(name, seeds[:12], seconds=20).check


def test_a_refresh_passes_over_seeds_that_fail_another_check(monkeypatch: pytest.MonkeyPatch) -> None:
    checks = {3: "progress", 5: "log matching"}
    tried = []

    def run(seed: int, seconds: int, mode: str) -> Report:
        tried.append(seed)
        return Report(seed, checks.get(seed, ""))

    monkeypatch.setattr(command, "run_seed", run)
    assert redetect(Detection("logs-match", 3, "log matching"), range(8), 1).seed == 5
    assert tried[0] == 3 and tried[-1] == 5
    assert redetect(Detection("logs-match", 3, "stamps rise"), range(8), 1)[1:3] == (3, "progress")
    assert redetect(Detection("logs-match", 5, "convergence"), range(8), 1)[1:3] == (5, "log matching")


def test_a_patch_is_removed_afterwards() -> None:
    kept = entry_log.put_hard_state, election.may_vote_for
    for name in ("ballot-on-disk", "vote-for-longer-logs"):
        with RULES[name].broken():
            assert (entry_log.put_hard_state, election.may_vote_for) != kept
    assert (entry_log.put_hard_state, election.may_vote_for) == kept


def test_every_patch_can_be_applied_and_removed() -> None:
    for rule in RULES.values():
        with rule.broken():
            pass
        assert rule.description.endswith(".")


def test_the_table_has_existing_rules_and_seeds_below_100() -> None:
    known = read_table()
    assert set(QUICK) <= set(known) <= set(RULES)
    assert all(each.check.startswith("tests/") if each.seed is None else each.seed < 100 for each in known.values())


def test_the_command_names_rules_it_does_not_know() -> None:
    result = CliRunner().invoke(main, ["mutants", "no-such-rule"])
    assert result.exit_code == 2
    assert "no-such-rule" in result.output and "ballot-on-disk" in result.output


def test_the_command_reports_undetected_rules() -> None:
    """One virtual second on one lone node is too little to notice that clocks may drift."""
    result = CliRunner().invoke(
        main, ["mutants", "lease-less-drift", "--seeds", "1", "--first", "1000", "--seconds", "1"]
    )
    assert result.exit_code == 1
    assert result.output.splitlines()[-1].startswith("invalid: 1 of 1")


def test_a_patch_that_no_longer_fits_is_no_detection(monkeypatch: pytest.MonkeyPatch) -> None:
    outdated = Rule("outdated", "Has too few parameters.", replace_with(entry_log, "put_hard_state", lambda: None))
    monkeypatch.setitem(RULES, "outdated", outdated)
    with outdated.broken():
        assert "TypeError" in run_seed(0, 1).message
    assert detect("outdated", [0], seconds=1).check == ""


def test_the_memory_of_a_run_is_limited() -> None:
    with limit_memory(MEMORY_BYTES_MAX), pytest.raises(MemoryError):
        bytes(MEMORY_BYTES_MAX)
    assert len(bytes(MEMORY_BYTES_MAX)) == MEMORY_BYTES_MAX  # untouched pages take no memory


def test_the_tests_of_the_table_exist() -> None:
    for detection in read_table().values():
        if detection.seed is None:
            path, name, *_ = detection.check.split("::")
            assert name in (TABLE.parents[2] / path).read_text("utf-8"), detection


def test_a_test_detects_a_broken_rule() -> None:
    test = "tests/node/leader/serving/test_spanning.py::test_a_partition_that_is_being_sealed_refuses_writes"
    assert detect_by_tests("spanning-writes-are-checked", [test]).check == test
