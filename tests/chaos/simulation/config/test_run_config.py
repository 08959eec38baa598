"""Each seed draws the same valid configuration every time, and all fault kinds occur."""

from collections import Counter

from chaos.simulation.config.run_config import FAULT_KINDS, draw_config
from chaos.simulation.config.slowness_config import SLOW_FAULT_KINDS
from chaos.simulation.run import config_of
from kvstore.faults.units import TRUE_RATE

CONFIGS = [draw_config(seed) for seed in range(400)]


def test_a_seed_determines_its_configuration() -> None:
    assert draw_config(17) == CONFIGS[17] != CONFIGS[18]
    assert str(draw_config(17)) == str(CONFIGS[17])


def test_every_fault_kind_is_in_some_runs_but_not_in_all() -> None:
    kinds = Counter(kind for config in CONFIGS for kind in config.fault_kinds)
    assert set(kinds) == set(FAULT_KINDS)
    assert max(kinds.values()) < 0.75 * len(CONFIGS)


def test_clusters_of_all_sizes_come_up() -> None:
    assert {config.cluster.nodes for config in CONFIGS} == {1, 3, 5}
    assert {(config.cluster.nodes, config.keyspace.replicas) for config in CONFIGS} == {(1, 1), (3, 3), (5, 3), (5, 5)}


def test_a_lone_node_never_loses_its_disk() -> None:
    assert not [config for config in CONFIGS if config.cluster.nodes == 1 and "wipe" in config.fault_kinds]


def test_clocks_drift_apart_as_much_as_is_allowed_and_no_more() -> None:
    used = []
    for config in CONFIGS:
        rates = config.cluster.clock_rates or (TRUE_RATE,)
        allowed = 1 - config.cluster.raft.clock_drift_percent / 100
        assert min(rates) / max(rates) >= allowed - 1e-9
        used.append(min(rates) / max(rates) < allowed + 1e-4)
    assert sum(used) > len(CONFIGS) // 5


def test_some_runs_are_merely_slow_and_some_span_a_wide_area():
    configs = [config_of(seed, "leaderless") for seed in range(200)]
    only_slow = [config for config in configs if set(config.fault_kinds) <= set(SLOW_FAULT_KINDS)]
    assert {kind for config in only_slow for kind in config.fault_kinds} == set(SLOW_FAULT_KINDS)
    assert any(config.cluster.network.delay_us_min >= 40_000 for config in configs)
