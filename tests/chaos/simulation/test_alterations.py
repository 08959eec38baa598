"""Runs in which the settings of the keyspace change."""

from dataclasses import replace
from random import Random

import pytest
from msgspec import structs

from chaos.mutations.patching import replace_with
from chaos.simulation.alterations import draw_settings
from chaos.simulation.config.run_config import KEYSPACE, ClientBehavior
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun, config_of
from kvstore.faults.units import SECOND
from kvstore.node.leader.group.partition_changes import PartitionChanges
from kvstore.partitioning.alteration import quorums_overlap
from kvstore.sim.cluster import SimSettings


def altering(mode):
    """Return the configurations of the first seeds in which settings change."""
    return [config for seed in range(200) if (config := config_of(seed, mode)).alter_pause_ms]


def play(mode):
    """Run three nodes without faults, under a light load."""
    config = next(
        each
        for each in altering(mode)
        if each.keyspace.replicas == 3 and each.alters_quorums == (mode == "leaderless") and not each.moves_replicas
    )
    load = replace(config.load, clients=1, lanes=1, pause_ms=50, reader_pause_ms=0, behavior=ClientBehavior())
    config = replace(config, cluster=SimSettings(seed=mode), load=load, alter_pause_ms=100)
    with forbid_nondeterminism():
        run = SimulationRun(config, faults=[])
        # The preferred leader takes over after 10 s, and its first entry is flushed 5 s later.
        run.final_checks.timeout = 12 * SECOND
        return run, run.execute(2)


@pytest.mark.parametrize("mode", ["leader", "transactions", "leaderless", "multileader"])
def test_settings_change_while_the_clients_work(mode):
    run, report = play(mode)
    assert report.valid, report.message
    assert report.faults["Altered settings"] >= 2 and run.cluster.ring.keyspace(KEYSPACE).revision >= 2


def test_a_partition_that_keeps_its_old_settings_is_found():
    with replace_with(PartitionChanges, "_missing_settings", lambda self: [])():
        _, report = play("leader")
    assert report.check == "convergence"


def test_drawn_quorums_overlap_and_keep_the_first_write_quorum():
    rng, drawn = Random(1), set()
    for config in (each for each in altering("leaderless") if each.alters_quorums):
        after = structs.replace(config.keyspace, **draw_settings(rng, config, ["n1"]))
        assert quorums_overlap(after) and after.w >= config.keyspace.w
        drawn.add((after.r > config.keyspace.r) - (after.r < config.keyspace.r))
    assert drawn == {-1, 0, 1}
