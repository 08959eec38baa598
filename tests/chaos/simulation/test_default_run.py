"""Seeds with default settings survive lost disks and stopped clocks, and notice defaults that would not."""

from dataclasses import replace

import pytest

from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checked_writes import STAYS_DELETED
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.rare_failures import MOVES
from chaos.simulation.run import DRAW_FUNCTIONS, SimulationRun, config_of
from chaos.simulation.single_failures import NOTHING_IS_LOST, TWO_COPIES, SingleFailures
from kvstore.client.values.records import Receipt
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings, Simulator
from tests.support.seeds import heavy_after

MODES = ("leader", "leaderless", "multileader")


def configs(mode, *, nodes=3, has_long_absence=False):
    drawn = (config_of(seed, f"default-{mode}") for seed in range(200))
    plain = (replace(each, has_outage=False, loses_disk_in_move=False) for each in drawn)
    return [each for each in plain if (each.cluster.nodes, each.has_long_absence) == (nodes, has_long_absence)]


def execute(config, seconds, **options):
    with forbid_nondeterminism():
        return SimulationRun(config).execute(seconds, **options)


@pytest.mark.parametrize("mode", MODES)
def test_every_seed_has_default_settings_and_draws_wipes_and_freezes(mode):
    for config in (config_of(seed, f"default-{mode}") for seed in range(20)):
        assert config.cluster == SimSettings(seed=config.cluster.seed, nodes=config.cluster.nodes)
        assert config.keyspace == Settings("sim", mode, replicas=3, partitions=config.keyspace.partitions)
        assert {"wipe", "freeze"} <= {*config.fault_kinds}


@pytest.mark.parametrize("mode", [mode for mode in DRAW_FUNCTIONS if not mode.startswith("default-")])
def test_other_modes_freeze_machines_in_some_seeds_and_choose_leases_in_others(mode):
    drawn = [config_of(seed, mode) for seed in range(2_000, 2_060)]
    choices = {("freeze" in each.fault_kinds, each.cluster.raft.lease_reads) for each in drawn}
    assert choices == {(True, False), (False, True), (False, False)}


@pytest.mark.parametrize("mode", MODES)
def test_a_seed_survives_lost_disks(mode):
    report = execute(configs(mode)[0], 2)
    assert report.valid, report.message
    assert report.faults["WipeDisk"] >= 2 and report.checked[NOTHING_IS_LOST, "write"] > 50


@pytest.mark.heavy
@pytest.mark.parametrize("mode", MODES)
def test_a_seed_survives_a_second_failure_after_a_long_absence(mode):
    report = execute(configs(mode, nodes=5, has_long_absence=True)[0], 2)
    assert report.valid and report.seconds > 600, report.message


@pytest.mark.parametrize("mode", MODES)
def test_some_seeds_have_an_outage_of_hours_and_some_lose_a_disk_in_a_move(mode):
    drawn = [config_of(seed, f"default-{mode}") for seed in range(60)]
    assert len({(each.has_outage, each.loses_disk_in_move) for each in drawn}) == 4


@pytest.mark.parametrize("mode", heavy_after(1, ("multileader", "leaderless", "leader")))
def test_a_seed_survives_both(mode):
    report = execute(replace(configs(mode)[0], has_outage=True, loses_disk_in_move=True), 1)
    assert report.valid and report.seconds > 3_600, report.message
    assert (report.faults["Outage of hours"], report.faults["WipeDisk in move"]) == (1, MOVES)


def test_an_outage_of_hours_reveals_replicas_that_forget_operation_ids_by_age(monkeypatch):
    monkeypatch.setattr(CausalPartition, "_needs_horizon", False)
    reports = (execute(replace(config, has_outage=True), 1) for config in configs("leaderless")[:5])
    assert any(report.check == STAYS_DELETED for report in reports)  # a seed may strand no put


@pytest.mark.detects("leases-are-chosen")
def test_a_frozen_leader_returns_no_old_value():
    config = next(each for each in configs("leader") if not each.transactions)
    load = replace(config.load, clients=2, lanes=1, pause_ms=100, keys=1, mix=(("put", 1),), sessions=0, watchers=0)
    config = replace(config, load=load, fault_kinds=("freeze",), fault_gap_ms=400, fault_duration_ms=300)
    report = execute(config, 20, ending=False)
    assert report.valid and report.faults["Suspend with clocks"] >= 2, report.message


def lose_disks_of_single_copies(seed):
    cluster = Simulator(SimSettings(seed=str(seed)))
    cluster.start()
    testbed = SimTestbed(cluster)

    async def set_up():
        await testbed.wait_ready()
        await testbed.client().create_keyspace("sim", mode="multileader", partitions=1, write_quorum=1, timeout=30)

    try:
        testbed.run(set_up(), 100)
        SingleFailures(testbed).run()
    finally:
        testbed.close()


def test_a_write_with_one_copy_in_a_healthy_cluster_is_a_violation():
    with pytest.raises(Violation, match=TWO_COPIES):
        lose_disks_of_single_copies(0)


def test_a_lost_write_whose_receipt_has_hidden_its_single_copy_is_a_violation(monkeypatch):
    monkeypatch.setattr(Receipt, "has_one_copy", False)
    with pytest.raises(Violation, match=NOTHING_IS_LOST):
        for seed in range(8):  # the loss is a race, which a seed can miss
            lose_disks_of_single_copies(seed)
