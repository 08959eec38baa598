"""What a nemesis did can be done again, and makes the same day."""

from dataclasses import replace

import pytest
from msgspec import structs

from chaos.nemesis.recorder import RecordedFault, ScenarioRequest
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import Run, config_of
from chaos.simulation.run_config import RunConfig
from kvstore.core.ids import NodeId
from kvstore.sim.cluster import SimSettings
from kvstore.sim.faults import WipeDisk
from kvstore.sim.scheduler import SECOND


def a_day(mode: str, kinds: tuple[str, ...] = ()) -> RunConfig:
    """Three nodes, and plots whose people want something."""
    day = config_of(1_000, mode)
    plots = {
        "leader": ("short-terms", "restarting-forwarder"),
        "leaderless": ("missed-delete", "delayed-write"),
        "transactions": ("next-clock-behind",),
    }
    cluster = SimSettings(seed="deeds1", raft=day.cluster.raft)
    keyspace = structs.replace(day.keyspace, replicas=3, partitions=2, history_versions=16)
    day = replace(day, cluster=cluster, keyspace=keyspace, faults_from_start=False)
    return replace(day, fault_kinds=kinds, scenarios=plots[mode], fault_gap_ms=50)


@pytest.mark.parametrize("mode", ["leader", "leaderless", "transactions"])
def test_the_same_deeds_make_the_same_day(mode: str) -> None:
    day = a_day(mode, ("scenario", "triggered", "churn"))
    with forbid_nondeterminism():
        first = Run(day)
        once = first.execute(3, ending=False)
        deeds = first.nemesis.recorder.actions
        again = Run(day, faults=deeds).execute(3, ending=False)
    assert once.valid, once.message
    assert any(isinstance(deed.what, ScenarioRequest) and deed.what.key for deed in deeds)
    assert (again.outcomes, again.frames, again.elections) == (once.outcomes, once.frames, once.elections)


def test_who_does_it_again_spares_the_last_disk() -> None:
    """Two machines lose their disks at once: that was never promised to be survived, so the second one is spared."""
    deeds = [RecordedFault(SECOND, WipeDisk(NodeId(name))) for name in ("n1", "n2")]
    with forbid_nondeterminism():
        run = Run(a_day("leader"), faults=deeds)
        run.execute(2, ending=False)
    assert [deed.what for deed in run.nemesis.recorder.actions] == [WipeDisk(NodeId("n1"))]
