"""Run configurations of multileader keyspaces: all topologies, long partitions, and logs that are too short."""

from dataclasses import replace
from random import Random

from chaos.simulation.config.leaderless_config import draw_causal_config
from chaos.simulation.config.run_config import KEYSPACE, RunConfig
from kvstore.node.config import KIB, MIB, MultileaderConfig
from kvstore.partitioning.keyspaces import STAR, TOPOLOGIES, Settings

EXCLUDED_FAULT_KINDS = ("scenario",)
"""Faults that are not injected in this mode: the scenarios are written for leaderless replicas."""

LEADERS_MIN = 3
"""Smallest number of replicas for an offline leader. With fewer, a read from one leader would have to return what
only the offline leader has accepted.
"""


def draw_multileader_config(seed: int) -> RunConfig:
    """Draw the configuration of a seed. Network, faults and load are those of leaderless runs."""
    rng = Random(f"{seed}/multileader day")
    config = draw_causal_config(seed)
    replicas = config.keyspace.replicas

    partitions = rng.choice((1, 1, 2, 4))
    write_quorum = rng.choice((0, 0, 0, 1, replicas // 2 + 1, replicas))
    conflicts = rng.choice(("siblings", "siblings", "siblings", "lww", "crdt"))
    multileader = MultileaderConfig(
        retry_ms=rng.choice((20, 100, 200)),
        stuck_ms=rng.choice((100, 300, 1_000)),
        log_bytes_max=rng.choice((KIB, 4 * KIB, 16 * MIB)),
    )

    kinds = tuple(kind for kind in config.fault_kinds if kind not in EXCLUDED_FAULT_KINDS)
    cluster = replace(config.cluster, seed=f"{seed}/multileader", multileader=multileader)
    lasting_ms = rng.choice((20, 100, 300, 1_000, 3_000, 10_000))

    topology = rng.choice(TOPOLOGIES)
    keyspace = Settings(
        KEYSPACE,
        mode="multileader",
        replicas=replicas,
        partitions=partitions,
        write_quorum=write_quorum,
        conflicts=conflicts,
        topology=topology,
        hub=rng.choice(("", "n1", f"n{config.cluster.nodes}")) if topology == STAR else "",
    )

    has_offline_leader = replicas >= LEADERS_MIN and Random(f"{seed}/laptop").random() < 0.4
    return replace(
        config,
        cluster=cluster,
        keyspace=keyspace,
        fault_kinds=kinds,
        scenarios=(),
        fault_duration_ms=lasting_ms,
        has_offline_leader=has_offline_leader,
    )
