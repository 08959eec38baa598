"""Run configurations of leaderless keyspaces: quorums, sloppy or strict, siblings or last writer wins."""

from dataclasses import replace
from random import Random

from msgspec import structs

from chaos.simulation.config.run_config import (
    KEYSPACE,
    MULTI_NODE_FAULT_KINDS,
    Load,
    RunConfig,
    draw_behavior,
    draw_clock_offsets,
    draw_clock_rates,
    draw_network,
    draw_raft,
    draw_storage,
    with_expiring_values,
)
from kvstore.faults import NetworkFaults
from kvstore.node.config import LeaderlessConfig, LimitsConfig
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings

LEADERLESS_FAULT_KINDS = (
    "partition",
    "partition",
    "isolate-leader",
    "kill",
    "kill-several",
    "kill-in-step",
    "power-cut",
    "pause",
    "pause-in-step",
    "slow-disk",
    "clock-jump",
    "wipe",
    "storm",
    "churn",
    "triggered",
    "scenario",
    "stop",
    "bitflip",
)
"""Faults that the nemesis injects into leaderless keyspaces; each run draws a few of them."""

LEADERLESS_SCENARIOS = ("missed-delete", "late-hint", "delayed-write")
"""Scenarios (`chaos/scenarios/leaderless.py`). Some runs have little else, and replicas that compare often."""
OWN_RUN_SCENARIOS = ("late-repair",)
"""These need settings of their own, and no other faults."""

NEVER_MS = 1 << 31
"""Delay before tombstones may be collected, in milliseconds, that is longer than any run or clock jump."""

QUORUMS = {
    1: ((1, 1),),
    3: ((2, 2), (2, 2), (2, 2), (1, 3), (3, 1), (2, 3), (3, 3), (1, 1), (1, 2)),
    5: ((3, 3), (3, 3), (3, 3), (2, 4), (4, 2), (1, 5), (1, 1), (2, 2), (2, 3)),
}
"""(R, W) of a keyspace, by its number of replicas; most of them overlap."""


def draw_leaderless_config(seed: int) -> RunConfig:
    """Draw the configuration of a seed."""
    config = draw_causal_config(seed)
    rng = Random(f"{seed}/late repairs")
    return _with_late_repairs(config, rng) if config.cluster.nodes > 1 and rng.random() < 0.1 else config


def _with_late_repairs(config: RunConfig, rng: Random) -> RunConfig:
    """Let a repair take several messages, and tombstones be collected before a lost one is repeated."""
    leaderless = replace(
        config.cluster.leaderless,
        hints_max=0,
        collect_after_ms=rng.choice((0, 300)),
        exchange_interval_ms=500,
        exchange_keys_per_s=1_000,
        exchange_bytes_per_s=16 << 10,
    )
    return replace(
        config,
        cluster=replace(config.cluster, leaderless=leaderless, network=NetworkFaults()),  # a reset ends an exchange
        keyspace=structs.replace(config.keyspace, partitions=1),
        load=replace(config.load, value_bytes=1_500, keys=min(3, config.load.keys)),
        fault_kinds=("scenario",),
        scenarios=OWN_RUN_SCENARIOS,
        fault_gap_ms=100,
        concurrent_faults=1,
    )


def draw_causal_config(seed: int) -> RunConfig:
    """Draw what the leaderless and multi-leader modes have in common."""
    rng = Random(f"{seed}/leaderless day")
    nodes = rng.choice((1, 3, 3, 3, 3, 3, 3, 5, 5, 5))
    raft = draw_raft(rng)
    kinds = _kinds(rng, nodes)
    leaderless = _leaderless(rng)

    # A quarter of the runs with several nodes concentrate on scenarios, with few other faults and frequent exchanges.
    if nodes > 1 and rng.random() < 0.25:
        kinds = tuple(dict.fromkeys(("scenario", *rng.sample(kinds, min(len(kinds), rng.choice((0, 0, 1, 2)))))))
        leaderless = replace(leaderless, exchange_interval_ms=rng.choice((100, 100, 500)))

    return RunConfig(
        seed=seed,
        cluster=SimSettings(
            seed=f"{seed}/leaderless",
            nodes=nodes,
            raft=raft,
            storage=draw_storage(rng),
            leaderless=leaderless,
            limits=LimitsConfig(queue_requests_max=rng.choice((2, 50_000, 50_000, 50_000))),
            network=draw_network(rng),
            codec=rng.random() < 0.2,
            fsync_us=rng.choice(((50, 300), (200, 3_000), (200, 3_000), (2_000, 15_000))),
            step_us=rng.choice(((0, 5), (10, 200), (10, 200), (100, 3_000))),
            clock_rates=draw_clock_rates(rng, nodes, raft.clock_drift_percent),
            wall_offsets_ms=draw_clock_offsets(rng, nodes),
        ),
        keyspace=_keyspace(rng, nodes),
        keeps_default_keyspace=rng.random() < 0.15,
        load=with_expiring_values(_load(rng), seed),
        fault_kinds=kinds,
        scenarios=tuple(rng.sample(LEADERLESS_SCENARIOS, rng.randint(1, 3))) if "scenario" in kinds else (),
        fault_gap_ms=rng.choice((30, 100, 300) if kinds[:1] == ("scenario",) else (30, 100, 400, 1_000, 3_000)),
        fault_duration_ms=rng.choice((20, 100, 300, 1_000, 3_000)),
        concurrent_faults=rng.choice((1, 1, 2, 3)),
        faults_from_start=rng.random() < 0.2,
    )


def draw_crdt_config(seed: int) -> RunConfig:
    """Draw the same configuration for a keyspace of counters and sets. It has no scenarios: these use plain values."""
    config = draw_causal_config(seed)
    kinds = tuple(kind for kind in config.fault_kinds if kind != "scenario") or ("kill",)
    return replace(config, keyspace=structs.replace(config.keyspace, conflicts="crdt"), fault_kinds=kinds, scenarios=())


def _leaderless(rng: Random) -> LeaderlessConfig:
    return LeaderlessConfig(
        retry_ms=rng.choice((20, 100, 200)),
        hints_max=rng.choice((0, 2, 100_000, 100_000)),
        guest_hints_max=rng.choice((1, 50, 100_000)),
        collect_after_ms=rng.choice((0, 300, 1_000, 3_000, NEVER_MS)),
        exchange_interval_ms=rng.choice((100, 500, 2_000, 10_000)),
        exchange_keys_per_s=rng.choice((20, 1_000, 20_000)),
        log_bytes_max=16 << 10,  # so that the few writes of a run cut it
    )


def _keyspace(rng: Random, nodes: int) -> Settings:
    replicas = nodes if nodes < 5 else rng.choice((3, 3, 5))
    read_quorum, write_quorum = rng.choice(QUORUMS[replicas])
    return Settings(
        KEYSPACE,
        mode="leaderless",
        replicas=replicas,
        partitions=rng.choice((1, 1, 2, 4)),
        read_quorum=read_quorum,
        write_quorum=write_quorum,
        sloppy=replicas > 1 and rng.random() < 0.3,
        conflicts=rng.choice(("siblings", "siblings", "siblings", "lww")),
    )


def _load(rng: Random) -> Load:
    mix = [("read", 5), ("write", 4), ("update", 4), ("delete", rng.choice((1, 1, 4))), ("many", 1), ("many read", 1)]
    mix += [("blind write", rng.choice((0, 1, 2))), ("sweep", rng.choice((0, 0, 0, 1)))]
    mix.append(("scan", 1))
    if rng.random() < 0.2:
        mix = [(kind, weight) for kind, weight in mix if weight and rng.random() < 0.5] or [("update", 1), ("read", 1)]
    return Load(
        clients=rng.choice((1, 2, 3, 5)),
        lanes=rng.choice((1, 1, 2, 4)),
        pause_ms=rng.choice((10, 20, 50, 100, 300)),
        reader_pause_ms=rng.choice((0, 0, 10, 20, 60)),
        keys=rng.choice((1, 2, 3, 6, 30)),
        pairs=0,
        value_bytes=rng.choice((0, 0, 100, 1_500)),
        mix=tuple(mix),
        acks_all_per_mille=0,
        own_quorums_per_mille=rng.choice((0, 0, 100, 500)),
        behavior=draw_behavior(rng, (100, 500, 1_000)),
    )


def _kinds(rng: Random, nodes: int) -> tuple[str, ...]:
    """Draw one kind of fault alone, or any mixture."""
    possible = [kind for kind in LEADERLESS_FAULT_KINDS if nodes > 1 or kind not in MULTI_NODE_FAULT_KINDS]
    if rng.random() < 0.25:
        return (rng.choice(possible),)
    share = rng.choice((0.15, 0.3, 0.6))
    return tuple(kind for kind in possible if rng.random() < share)
