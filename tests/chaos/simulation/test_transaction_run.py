"""Runs with transactions: all of them end, the history is serializable, and most commit without faults."""

from dataclasses import replace

import pytest
from msgspec import structs

from chaos.simulation.config.run_config import ClientBehavior
from chaos.simulation.config.transaction_config import draw_transaction_config
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import SimulationRun, run_seed
from kvstore.sim.cluster import SimSettings
from tests.support.seeds import heavy_after


@pytest.mark.parametrize("seed", heavy_after(2, range(1_000, 1_004)))
def test_a_run_with_faults_passes(seed: int) -> None:
    with forbid_nondeterminism():
        report = run_seed(seed, 3, mode="transactions")
    assert report.valid, report.message


@pytest.mark.parametrize("level", ["serializable", "snapshot"])
def test_transactions_commit_without_faults(level: str) -> None:
    config = draw_transaction_config(1_000)
    keyspace = structs.replace(config.keyspace, partitions=4, history_versions=16)
    load = replace(config.load, clients=3, lanes=2, keys=5, pause_ms=20, behavior=ClientBehavior())
    config = replace(
        config, fault_kinds=(), cluster=SimSettings(seed=level), keyspace=keyspace, transactions=level, load=load
    )
    with forbid_nondeterminism():
        report = SimulationRun(config).execute(3)
    assert report.valid, report.message
    assert report.outcomes["txn ok"] > report.outcomes["txn failed"] > 0
    assert not report.outcomes["txn unknown"]
