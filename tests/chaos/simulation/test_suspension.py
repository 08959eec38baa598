"""A suspended machine: its lease runs out meanwhile, and the checker notices if it does not."""

from chaos.mutations.rules import RULES
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun, config_of

SEED = 71
"""A leader is suspended, another one is elected, and the first one wakes up alone."""


def test_a_leader_that_was_suspended_has_no_lease() -> None:
    config = config_of(SEED, "leader")
    assert config.suspends and config.cluster.raft.lease_reads
    with forbid_nondeterminism():
        report = SimulationRun(config).execute(2)
    assert report.valid and report.faults["Suspend"], report.message


def test_a_lease_on_a_clock_that_stands_still_is_noticed() -> None:
    with forbid_nondeterminism(), RULES["leases-count-suspension"].broken():
        report = SimulationRun(config_of(SEED, "leader")).execute(2, ending=False)
    assert report.check == "linearizable reads are fresh"
