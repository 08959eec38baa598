"""Seeds of the modes `large-…` have what those promise."""

import pytest

from chaos.simulation.run import DRAW_FUNCTIONS, config_of


@pytest.mark.parametrize("mode", [mode for mode in DRAW_FUNCTIONS if mode.startswith("large-")])
def test_every_seed_has_many_nodes_older_disks_member_changes_and_skewed_clocks(mode):
    for seed in range(30):
        config = config_of(seed, mode)
        assert 9 <= config.members_min <= config.cluster.nodes <= 11
        assert config.keyspace.replicas >= 3 and config.member_pause_ms
        assert {"rollback", "clock-jump"} <= set(config.fault_kinds)
        assert len(set(config.cluster.wall_offsets_ms)) > 1
