"""Whole runs of a keyspace with a merge function: a few seeds, every kind of call."""

from dataclasses import replace

import pytest

from chaos.simulation.config.merge_function_config import draw_merge_function_config
from chaos.simulation.config.run_config import KEYSPACE, ClientBehavior
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun, run_seed
from chaos.workloads.merge_function import FUNCTION, elements_in
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings
from tests.support.seeds import heavy_after


@pytest.mark.parametrize("seed", heavy_after(2, range(1_000, 1_004)))
def test_a_run_with_faults_passes(seed: int) -> None:
    with forbid_nondeterminism():
        report = run_seed(seed, 5, mode="merge")
    assert report.valid, report.message
    assert report.seconds > 5, "it ended early"


def test_every_kind_of_call_succeeds_without_faults() -> None:
    keyspace = Settings(KEYSPACE, mode="leaderless", conflicts=f"merge:{FUNCTION}")
    config = replace(
        draw_merge_function_config(1_000), fault_kinds=(), cluster=SimSettings(seed="good"), keyspace=keyspace
    )
    load = replace(config.load, behavior=ClientBehavior(), own_quorums_per_mille=300, pause_ms=20, clients=3)
    with forbid_nondeterminism():
        report = SimulationRun(replace(config, load=load)).execute(3)
    assert report.valid, report.message
    assert {*report.outcomes} == {"read ok", "include ok", "take ok"}


def test_a_reader_gets_the_elements_in_order() -> None:
    assert elements_in(b"b\na\n") == ("a", "b") and elements_in(b"") == ()
