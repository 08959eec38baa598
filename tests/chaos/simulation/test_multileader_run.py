"""Whole multileader runs: a few seeds, and their configurations."""

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.simulation.config.multileader_config import draw_multileader_config
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import run_seed
from kvstore.partitioning.keyspaces import TOPOLOGIES
from tests.support.seeds import heavy_after


@pytest.mark.parametrize("seed", heavy_after(2, range(1_000, 1_004)))
def test_a_run_with_faults_passes(seed: int) -> None:
    with forbid_nondeterminism():
        report = run_seed(seed, 5, mode="multileader")
    assert report.valid, report.message
    assert report.seconds > 5, "it ended early"


def test_configurations_cover_all_settings() -> None:
    configs = [draw_multileader_config(seed) for seed in range(200)]
    assert {config.keyspace.mode for config in configs} == {"multileader"}
    assert {config.keyspace.conflicts for config in configs} == {"siblings", "lww", "crdt"}
    assert {config.keyspace.w for config in configs} == {1, 2, 3, 5}
    assert {config.has_offline_leader for config in configs} == {True, False}
    assert {config.keyspace.topology for config in configs} == set(TOPOLOGIES)
    assert {config.keyspace.hub for config in configs} >= {"", "n1", "n3", "n5"}
    assert min(config.cluster.multileader.log_bytes_max for config in configs) == 1_024, "logs that are too short"
    assert "MultileaderConfig" in str(configs[0])


def test_the_command_runs_multileader_seeds() -> None:
    result = CliRunner().invoke(main, ["sim", "--mode", "multileader", "--seeds", "1000", "--seconds", "1"])
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid")
