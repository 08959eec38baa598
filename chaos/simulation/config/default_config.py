"""Run configurations with the default settings of nodes and keyspaces, and one failure at a time."""

from dataclasses import replace
from random import Random
from typing import Final

from chaos.simulation.config.run_config import KEYSPACE, RunConfig, draw_config, with_freezes
from chaos.simulation.config.transaction_config import draw_transaction_config
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings

OTHER_FAULT_KINDS: Final = ("kill", "kill-in-step", "stop", "pause", "isolate", "partition", "full-disk", "clock-jump")
"""Each run has two of these, beside `wipe` and `freeze`."""
TRANSACTIONS_SHARE: Final = 0.4
LONG_ABSENCE_SHARE: Final = 0.4
"""Of the runs with spare nodes. The ten minutes take more CPU time than all the rest of a run."""
OUTAGES_STREAM: Final = "outages"
LOST_IN_MOVES_STREAM: Final = "disks lost in moves"
"""Labels of random streams. Both failures come last in a run, so they change nothing that happens before."""
RARE_FAILURE_SHARE: Final = 0.3
CALLS_PER_S_MAX: Final = 50
"""Of all clients together, to save CPU time. The failures at the end of the run bring their own load."""


def draw_default_leader_config(seed: int) -> RunConfig:
    """Draw plain calls, or transactions and locks."""
    has_transactions = Random(f"{seed}/default leader").random() < TRANSACTIONS_SHARE
    return draw_transaction_config(seed) if has_transactions else draw_config(seed)


def with_default_settings(config: RunConfig) -> RunConfig:
    """Keep only the mode, the number of partitions and the clients of a drawn configuration."""
    rng = Random(f"{config.seed}/{config.keyspace.mode} defaults")
    mode = config.keyspace.mode
    load = replace(
        config.load,
        pause_ms=max(config.load.pause_ms, 1_000 * config.load.clients * config.load.lanes // CALLS_PER_S_MAX),
        reader_pause_ms=rng.choice((60, 150)),  # they meet a node that continues after its clocks stood still
        own_quorums_per_mille=0,
        acks_all_per_mille=0,
    )
    nodes = rng.choice((3, 3, 3, 5))
    defaults = RunConfig(
        seed=config.seed,
        cluster=SimSettings(seed=f"{config.seed}/{mode} defaults", nodes=nodes),
        keyspace=Settings(KEYSPACE, mode, replicas=3, partitions=config.keyspace.partitions),
        keeps_default_keyspace=False,
        load=load,
        transactions=config.transactions,
        fault_kinds=("wipe", *rng.sample(OTHER_FAULT_KINDS, 2)),
        scenarios=(),
        fault_gap_ms=rng.choice((400, 1_000)),
        fault_duration_ms=rng.choice((300, 1_000, 3_000)),
        concurrent_faults=1,
        faults_from_start=False,
        has_default_settings=True,
        has_long_absence=nodes > 3 and rng.random() < LONG_ABSENCE_SHARE,
        has_outage=Random(f"{config.seed}/{OUTAGES_STREAM}").random() < RARE_FAILURE_SHARE,
        loses_disk_in_move=Random(f"{config.seed}/{LOST_IN_MOVES_STREAM}").random() < RARE_FAILURE_SHARE,
    )
    return with_freezes(defaults)
