"""Run configurations of transactions: those of mode leader, with more partitions and a larger clock skew."""

from dataclasses import replace
from random import Random

from msgspec import structs

from chaos.simulation.config.run_config import RunConfig, draw_config

TRANSACTION_SCENARIOS = ("failed-coordinator", "leader-changes", "next-clock-behind")
"""Scenarios for transactions (`chaos/scenarios/transactions.py`); some runs have nothing else."""


def draw_transaction_config(seed: int) -> RunConfig:
    """Draw the configuration of a seed. A separate random stream keeps everything else as in mode leader."""
    config = draw_config(seed)
    rng = Random(f"{seed}/transactions")
    partitions = rng.choice((1, 2, 4, 4))
    versions = rng.choice((0, 3, 16, 16))

    if config.cluster.nodes > 1 and rng.random() < 0.4:
        others = tuple(kind for kind in config.fault_kinds if kind != "scenario")
        config = replace(
            config,
            fault_kinds=("scenario", *others[:1]),
            scenarios=TRANSACTION_SCENARIOS if partitions > 1 else TRANSACTION_SCENARIOS[2:],
            fault_gap_ms=rng.choice((30, 100, 300)),
        )

    spread = rng.choice((0, 50, 500, 3_000))
    offsets = tuple(rng.randint(-spread, spread) for _ in range(config.cluster.nodes))
    lockers = Random(f"{seed}/locks").choice((0, 2, 3, 5))

    return replace(
        config,
        cluster=replace(config.cluster, wall_offsets_ms=offsets),
        transactions=rng.choice(("serializable", "serializable", "serializable", "snapshot")),
        spans_keyspaces=Random(f"{seed}/keyspaces").random() < 0.3,
        keyspace=structs.replace(
            config.keyspace, partitions=partitions, history_versions=versions, history_seconds=600
        ),
        load=replace(config.load, keys=rng.choice((2, 3, 5, 8)), expiring_per_mille=0, value_bytes=0, lockers=lockers),
    )
