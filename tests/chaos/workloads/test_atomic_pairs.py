"""The workload of atomic pairs and the invariants of writes pass, and notice batches that mix."""

from dataclasses import replace
from itertools import count

import pytest

from chaos.checkers.verdict import Answer
from chaos.mutations.rules import RULES
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from chaos.simulation.checks import write_invariants
from chaos.simulation.run import SimulationRun, config_of
from chaos.workloads import atomic_pairs


@pytest.mark.parametrize(
    "broken, failed", [("", []), ("batches-have-one-stamp", [atomic_pairs.CHECK, write_invariants.CHECK])]
)
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_pairs_are_whole_only_with_one_timestamp(mode, broken, failed):
    recording, _ = run_simulated(RunPlan("sim", mode, "atomic", "kill", seconds=1.0, seed=1, nodes=3, broken=broken))
    assert [each.check for each in recording.check_results if each.verdict.answer is not Answer.VALID] == failed


def test_the_invariants_notice_timestamps_that_no_history_shows():
    configs = (config_of(seed, "leaderless") for seed in count())
    config = next(each for each in configs if each.load.pair_writers and each.keyspace.conflicts == "siblings")
    run = SimulationRun(replace(config, load=replace(config.load, clients=0), faults_from_start=False), faults=())
    with RULES["batches-have-one-stamp"].broken():
        assert run.execute(1, ending=False).check == write_invariants.CHECK
