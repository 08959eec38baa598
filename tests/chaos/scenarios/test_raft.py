"""Each scenario ends and undoes its faults, and a correct cluster survives it."""

from dataclasses import replace

import pytest
from msgspec import structs

from chaos.nemesis.limits import FaultLimits
from chaos.scenarios.leaderless import LEADERLESS_SCENARIOS
from chaos.scenarios.raft import RAFT_SCENARIOS, ScenarioRunner
from chaos.scenarios.transactions import TRANSACTION_SCENARIOS
from chaos.simulation.config import leaderless_config, run_config, transaction_config
from chaos.simulation.config.leaderless_config import draw_leaderless_config
from chaos.simulation.config.run_config import KEYSPACE, RunConfig, draw_config
from chaos.simulation.config.transaction_config import draw_transaction_config
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun
from kvstore.faults.units import SECOND
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings

ALL = (*RAFT_SCENARIOS, *LEADERLESS_SCENARIOS, *TRANSACTION_SCENARIOS)


def config_for(name: str) -> RunConfig:
    """Return a configuration in which this scenario can run."""
    if name in TRANSACTION_SCENARIOS:
        config = draw_transaction_config(1_000)
        return replace(config, keyspace=structs.replace(config.keyspace, partitions=4, history_versions=16))
    if name not in LEADERLESS_SCENARIOS:
        return draw_config(1_000)
    return replace(draw_leaderless_config(1_000), keyspace=Settings(KEYSPACE, mode="leaderless"))


def test_configurations_draw_all_scenarios() -> None:
    assert set(run_config.SCENARIOS) == set(RAFT_SCENARIOS)
    assert {*leaderless_config.LEADERLESS_SCENARIOS, *leaderless_config.OWN_RUN_SCENARIOS} == set(LEADERLESS_SCENARIOS)
    assert set(transaction_config.TRANSACTION_SCENARIOS) == set(TRANSACTION_SCENARIOS)


@pytest.mark.parametrize("name", ALL)
def test_a_cluster_survives_the_scenario(name: str) -> None:
    config = config_for(name)
    config = replace(
        config,
        cluster=SimSettings(seed=name, raft=config.cluster.raft),
        fault_kinds=("scenario",),
        scenarios=(name,),
        fault_gap_ms=100,
    )
    run = SimulationRun(config)
    with forbid_nondeterminism():
        report = run.execute(4)
    assert report.valid, report.message
    assert report.faults[f"Scenario {name}"] > 0


@pytest.mark.parametrize("name", ALL)
@pytest.mark.heavy
def test_a_scenario_undoes_its_faults(name: str) -> None:
    config = replace(config_for(name), cluster=SimSettings(seed=f"{name} alone"), fault_kinds=(), scenarios=(name,))
    run = SimulationRun(config)
    cluster, watch = run.cluster, run.invariants
    cluster.start()
    run.traffic.begin()
    assert run.testbed.run_for(60 * SECOND, lambda: run.traffic.is_set_up)
    over: list[bool] = []
    runner = ScenarioRunner(cluster, config, watch.events, FaultLimits(cluster), run.traffic, run.nemesis.recorder)
    runner.begin(name, lambda: over.append(True))
    assert run.testbed.run_for(120 * SECOND, lambda: bool(over)), "it never ended"
    assert not watch.events.subscriptions
    assert all(machine.is_up and not machine.paused for machine in cluster.machines.values())
    assert not any(cluster.network.is_cut(a, b) for a in cluster.names for b in cluster.names)
    run.testbed.close()
