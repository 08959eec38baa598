"""Run configurations in which nothing needs to fail: one node, disk or link is slow, or the nodes are far apart."""

from dataclasses import replace
from random import Random
from typing import Final

from chaos.simulation.config.run_config import RunConfig
from kvstore.faults import NetworkFaults
from kvstore.node.config import RaftConfig

SLOWNESS_STREAM: Final = "slowness 1504"
"""Label of the random stream. With this number, few seeds of the corpus and of the table of mutants changed."""
SLOW_FAULT_KINDS: Final = ("slow-node", "slow-link", "lagging-disk", "wide-area")
SLOW_SHARE: Final = 0.12
"""Share of the runs with these faults. Half of them have no others."""
WIDE_AREA_SHARE: Final = 0.05
"""Share of the runs whose usual faults meet a wide-area network."""


def with_slowness(config: RunConfig) -> RunConfig:
    """Slow down a part of the cluster or its whole network in some runs, from a separate random stream."""
    rng = Random(f"{config.seed}/{SLOWNESS_STREAM}")
    draw = rng.random()
    if config.cluster.nodes == 1 or draw >= SLOW_SHARE + WIDE_AREA_SHARE:
        return config
    return _with_slow_parts(config, rng) if draw < SLOW_SHARE else _in_wide_area(config, rng)


def _with_slow_parts(config: RunConfig, rng: Random) -> RunConfig:
    """Clients reach all nodes, so that they can turn to a faster one, and have the time to wait for a slow one."""
    others = rng.choice(((), config.fault_kinds[:2]))
    behavior = replace(config.load.behavior, timeout_ms=6_000, pinned_per_mille=0)
    return replace(
        config,
        fault_kinds=("slow-node", *rng.sample(SLOW_FAULT_KINDS, 2), *others),
        fault_gap_ms=rng.choice((100, 400)),
        fault_duration_ms=rng.choice((1_000, 3_000)),
        load=replace(config.load, behavior=behavior),
    )


def _in_wide_area(config: RunConfig, rng: Random) -> RunConfig:
    """Messages take 40 to 150 ms. Raft gets its default timeouts, since most drawn ones are below a round trip."""
    usual = RaftConfig()
    raft = replace(
        config.cluster.raft,
        heartbeat_ms=usual.heartbeat_ms,
        election_timeout_ms_min=usual.election_timeout_ms_min,
        election_timeout_ms_max=usual.election_timeout_ms_max,
    )
    network = NetworkFaults(delay_us_min=40_000, delay_us_max=150_000, loss_per_mille=rng.choice((0, 10)))
    if rng.random() < 0.5:  # heartbeats and the messages of each mode then overtake each other
        network = replace(network, below_tcp=True, bytes_per_s=rng.choice((0, 250_000)))
    return replace(
        config,
        cluster=replace(config.cluster, raft=raft, network=network, short_timeout_nodes=()),
        fault_gap_ms=max(config.fault_gap_ms, 3_000),
        load=replace(config.load, behavior=replace(config.load.behavior, timeout_ms=6_000)),
    )
