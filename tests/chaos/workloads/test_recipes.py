"""The checkers of queues, elections and mirrors, on histories made by hand and on simulated runs."""

import pytest

from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.workloads.recipes import election, mirror, queue


def operation(kind, key, output=None, at=0, outcome=Outcome.OK, is_final=False):
    end = None if outcome is Outcome.UNKNOWN else at + 1
    return Operation("c1", kind, key, None, output, at, end, outcome, is_final=is_final)


def failed(results):
    return [each.check for each in results if each.verdict.answer is not Answer.VALID]


def failed_in_run(workload, mode="leader", seconds=5):
    recording, _ = run_simulated(RunPlan("sim", mode, workload, "partition,pause", seconds=seconds, seed=1, nodes=3))
    return failed(recording.check_results)


@pytest.mark.parametrize(
    "outcome, effects, dead, remaining, expected",
    [
        (Outcome.OK, "a+", "a", "", []),
        (Outcome.UNKNOWN, "", "", "", []),
        (Outcome.OK, "", "", "", [queue.NOT_LOST]),
        (Outcome.OK, "a+", "", "", [queue.NOT_LOST]),
        (Outcome.OK, "a+ a a", "", "", [queue.ONCE]),
        (Outcome.OK, "a", "a+", "", [queue.ONCE]),
        (Outcome.FAILED, "", "a+", "", [queue.ONCE]),
        (Outcome.OK, "a+", "", "a", [queue.DRAINS]),
    ],
)
def test_each_job_must_end_in_one_way(outcome, effects, dead, remaining, expected):
    found = {queue.EFFECTS: effects, queue.DEAD: dead, queue.REMAINING: remaining}
    scans = [operation("scan", prefix, tuple(jobs.split()), is_final=True) for prefix, jobs in found.items()]
    assert failed(queue.check([operation("put", "a+", outcome=outcome), *scans])) == expected


@pytest.mark.parametrize(
    "last, expected",
    [
        (operation("campaign", "b", 4, at=0.5), []),
        (operation("campaign", "b", 4, at=9), [election.TOKENS_GROW]),
        (operation("observed", "b", 5, at=9), [election.ONE_PER_TOKEN]),
        (operation("leads", "b", 4, at=9), [election.ONE_AT_A_TIME]),
        (operation("campaign", "b", 6, at=9, is_final=True), [election.OBSERVED]),
    ],
)
def test_leaders_must_follow_each_other(last, expected):
    history = [operation("campaign", "a", 5), operation("leads", "a", 5, at=2), last]
    assert failed(election.check(history, has_clock_faults=False)) == expected


def test_a_mirror_may_have_no_missing_old_or_extra_key():
    scan = operation("scan", mirror.PREFIX, (("a", "1"), ("b", "2"), ("c", "3")), is_final=True)
    copy = operation("mirrored", "w1", (("b", "1"), ("c", "3"), ("d", "4")))
    assert len(mirror.check([scan, copy]).findings) == 3


@pytest.mark.detects("finishing-reads-the-job", "jobs-are-taken-atomically", "taken-jobs-stay-stored")
def test_a_queue_under_faults():
    assert failed_in_run("queue") == []


@pytest.mark.detects("candidates-win-their-own-token", "leaders-stop-before-expiry")
def test_an_election_under_faults():
    assert failed_in_run("election", seconds=12) == []


@pytest.mark.detects("mirrors-drop-expired-keys")
@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_mirrors_under_faults(mode):
    assert failed_in_run("mirror", mode) == []


def test_waiting_calls_resume_after_lost_messages():
    recording, _ = run_simulated(RunPlan("sim", "leader", "waiting", "client-storm", seconds=8, seed=2, nodes=3))
    assert failed(recording.check_results) == []
