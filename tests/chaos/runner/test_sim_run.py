"""A run in virtual time passes its checks, is determined by its seed, and can be replayed from its schedule."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos import schedules
from chaos.checkers.verdict import Answer
from chaos.mixed_versions.revisions import LAST_RELEASE
from chaos.runner import planned, run
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.simulation.command import sim
from kvstore.replication.leaderless import writes


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.5)


def test_a_seed_determines_the_whole_run() -> None:
    plan = RunPlan("sim", "leaderless", "register", "wipe", seconds=2.0, seed=4, nodes=3)
    recording, played = run_simulated(plan)
    assert recording.answer is Answer.VALID, recording.check_results
    assert [interval.what for interval in recording.faults] == ["WipeDisk"]
    assert run_simulated(plan)[1] == played


def test_partitions_are_handed_over_beside_other_faults() -> None:
    recording, _ = run_simulated(RunPlan("sim", "leader", "register", "kill,hand-over", seconds=3.0, seed=1, nodes=3))
    assert recording.answer is Answer.VALID, recording.check_results
    assert recording.faults and recording.notes[0].endswith(" hand-overs")
    with pytest.raises(ValueError, match="no Raft groups"):
        RunPlan("sim", "leaderless", "register", "hand-over", seconds=3.0, seed=1, nodes=3).check()


@pytest.mark.parametrize(
    ("mode", "workload"), [("leader", "bank"), ("leaderless", "counter"), ("multileader", "causal")]
)
def test_no_call_fails_beside_planned_operations(mode: str, workload: str) -> None:
    recording, _ = run_simulated(RunPlan("sim", mode, workload, "planned", seconds=1.0, seed=1, nodes=3))
    assert recording.answer is Answer.VALID, recording.check_results
    assert [interval.what for interval in recording.faults][:3] == ["Stop"] * 3
    assert planned.NO_CALL_FAILS in [result.check for result in recording.check_results]


def test_a_planned_run_fails_without_the_dismissal_of_sessions(monkeypatch) -> None:
    # A retry after the restart would hide that an addition was interrupted.
    monkeypatch.setattr("kvstore.client.rpc.connection.retry_node_of", lambda *_: "")

    def failed_checks(seed: int) -> list[str]:
        plan = RunPlan("sim", "leaderless", "counter", "planned", 1.0, seed, 3, broken="sessions-are-dismissed")
        return [each.check for each in run_simulated(plan)[0].check_results if each.verdict.answer is not Answer.VALID]

    assert next(filter(None, map(failed_checks, range(20)))) == [planned.NO_CALL_FAILS]


def test_a_planned_run_fails_if_a_lease_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    operate = planned.PlannedOperations._operate

    async def operate_and_delete(self, seconds):
        await self._run.observer.delete("registered")
        await operate(self, seconds)

    monkeypatch.setattr(planned.PlannedOperations, "_operate", operate_and_delete)
    recording, _ = run_simulated(RunPlan("sim", "leader", "lock", "planned", seconds=6.0, seed=1, nodes=1))
    assert [each.check for each in recording.check_results if each.verdict.answer is Answer.INVALID] == [
        planned.NOTHING_IS_LOST
    ]


def test_planned_operations_exclude_faults() -> None:
    with pytest.raises(ValueError, match="use `planned` alone"):
        RunPlan("sim", "leader", "register", "planned,kill", seconds=1.0, seed=1, nodes=3).check()


@pytest.mark.heavy
def test_the_command_runs_a_schedule(tmp_path: Path) -> None:
    schedule_file, done = tmp_path / "day.toml", tmp_path / "done.toml"
    schedule_file.write_text('seconds = 1\n[[fault]]\nat = 0.2\nuntil = 0.9\ndo = "Pause"\nnode = "n1"\n')
    words = ["--workload", "deletes", "--seed", "3", "--schedule", str(schedule_file), "--save-schedule", str(done)]
    result = CliRunner().invoke(sim, words)
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid: ")
    assert schedules.read(done).faults[0].fault == schedules.read(schedule_file).faults[0].fault


@pytest.mark.heavy
def test_nodes_of_an_earlier_revision_take_part(tmp_path: Path) -> None:
    schedule_file = tmp_path / "day.toml"
    schedule_file.write_text('seconds = 1\n[[fault]]\nat = 0.2\nuntil = 0.5\ndo = "Crash"\nnodes = ["n1"]\n')
    result = CliRunner().invoke(
        sim, ["--previous", LAST_RELEASE, "--nodes", "3", "--seed", "3", "--schedule", str(schedule_file)]
    )
    if "git does not have it" in result.output:
        pytest.skip("no git history here")
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid: ")
    starts = f"nodes started 2 times in revision {LAST_RELEASE}, 2 times in the current one"
    assert starts in " ".join(result.output.split())


def test_a_revision_that_is_not_there_is_refused() -> None:
    result = CliRunner().invoke(sim, ["--previous", "no-such-revision", "--seed", "3"])
    assert result.exit_code == 2 and "no-such-revision" in result.output


@pytest.mark.heavy
def test_a_broken_rule_is_broken_for_that_run_only() -> None:
    words = ["--mode", "leaderless", "--nodes", "3", "--nemesis", "none", "--seconds", "1", "--seed", "1"]
    broken = CliRunner().invoke(sim, [*words, "--broken", "writes-merge"])
    assert broken.exit_code == 1 and "note: broken on purpose: writes-merge: " in broken.output, broken.output
    (again,) = (line for line in broken.output.splitlines() if line.startswith("again: kvstore chaos sim "))
    assert "--broken writes-merge" in again
    assert CliRunner().invoke(sim, again.split()[4:]).output.splitlines()[-1] == broken.output.splitlines()[-1]
    assert CliRunner().invoke(sim, [*words, "--workload", "register"]).exit_code == 0


@pytest.mark.parametrize(
    "function, checks",
    [
        ("_apply", ["no node crashes"]),
        ("_resolve", [run.CHECK_NO_FAILURES, "no request meets an unexpected exception"]),
    ],
)
def test_an_unexpected_error_in_a_node_makes_the_run_invalid(monkeypatch, function, checks):
    """An error while a write is applied ends the node. One while it is decided ends only the request."""
    monkeypatch.setattr(writes, function, lambda *arguments: 1 / 0)
    recording, played = run_simulated(RunPlan("sim", "leaderless", "atomic", "kill", seconds=1.0, seed=4, nodes=3))
    assert [each.check for each in recording.check_results if each.verdict.answer is Answer.INVALID] == checks
    assert played.history


def test_a_rule_of_another_mode_is_refused():
    result = CliRunner().invoke(sim, ["--mode", "multileader", "--broken", "writes-merge", "--seed", "1"])
    assert result.exit_code == 2 and "does not use the rule writes-merge: use --mode leaderless" in result.output


def test_leaderless_runs_use_the_rules_of_leader_mode_only_for_transactions():
    RunPlan("sim", "leaderless", "append", "none", 1.0, 1, 3, broken="reads-are-validated").check()
    with pytest.raises(ValueError, match="or a workload with transactions"):
        RunPlan("sim", "leaderless", "register", "none", 1.0, 1, 3, broken="reads-are-validated").check()


def test_a_run_says_if_it_never_reached_the_broken_rule():
    recording, _ = run_simulated(RunPlan("sim", "leader", "lock", "none", 0.1, 1, 1, broken="redis-keys-in-order"))
    assert any(note.startswith("this run shows nothing about the rule") for note in recording.notes)


def test_a_mode_without_workloads_is_refused() -> None:
    result = CliRunner().invoke(sim, ["--mode", "crdt", "--workload", "carts", "--seed", "1"])
    assert result.exit_code == 2 and "carts is for mode leaderless or multileader" in result.output
