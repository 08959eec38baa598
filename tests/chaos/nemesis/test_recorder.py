"""Recorded faults can be replayed, and give the same run."""

from dataclasses import replace

import pytest
from msgspec import structs

from chaos.nemesis.recorder import RecordedFault, ScenarioRequest
from chaos.simulation.config.run_config import RunConfig
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun, config_of
from kvstore.core.ids import NodeId
from kvstore.faults import WipeDisk
from kvstore.faults.units import SECOND
from kvstore.sim.cluster import SimSettings
from tests.support.seeds import heavy_after


def config_with(mode: str, kinds: tuple[str, ...] = ()) -> RunConfig:
    """Three nodes, and scenarios that send requests."""
    config = config_of(1_000, mode)
    scenario_names = {
        "leader": ("short-terms", "restarting-forwarder"),
        "leaderless": ("missed-delete", "delayed-write"),
        "transactions": ("next-clock-behind",),
    }
    cluster = SimSettings(seed="deeds2", raft=config.cluster.raft)
    keyspace = structs.replace(config.keyspace, replicas=3, partitions=2, history_versions=16)
    config = replace(config, cluster=cluster, keyspace=keyspace, faults_from_start=False)
    return replace(config, fault_kinds=kinds, scenarios=scenario_names[mode], fault_gap_ms=50)


@pytest.mark.parametrize("mode", heavy_after(1, ["leader", "leaderless", "transactions"]))
def test_replayed_faults_give_the_same_run(mode: str) -> None:
    config = config_with(mode, ("scenario", "triggered", "churn"))
    with forbid_nondeterminism():
        first = SimulationRun(config)
        once = first.execute(3, ending=False)
        recorded = first.nemesis.recorder.actions
        again = SimulationRun(config, faults=recorded).execute(3, ending=False)
    assert once.valid, once.message
    assert any(isinstance(action.what, ScenarioRequest) and action.what.key for action in recorded)
    assert (again.outcomes, again.frames, again.elections) == (once.outcomes, once.frames, once.elections)


def test_a_replay_spares_the_last_disk() -> None:
    """Two machines lose their disks at once: that was never promised to be survived, so the second one is spared."""
    recorded = [RecordedFault(SECOND, WipeDisk(NodeId(name))) for name in ("n1", "n2")]
    with forbid_nondeterminism():
        run = SimulationRun(config_with("leader"), faults=recorded)
        run.execute(2, ending=False)
    assert [action.what for action in run.nemesis.recorder.actions] == [WipeDisk(NodeId("n1"))]
