"""Metrics of leaderless and multileader replicas, of transactions, and of values that conflict resolution dropped.

Metrics with one value per group are in tables: name, help text, and the function that returns the value.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol, TypeVar

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from kvstore.core.ids import METADATA_GROUP, GroupId
from kvstore.node.leader.shared_group import SharedGroup
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replicas import Replicas
from kvstore.node.status import ConflictsStatus, TransactionsStatus, listed_partitions
from kvstore.replication.leaderless.anti_entropy.scheduler import Counts
from kvstore.replication.leaderless.hedging import Hedged


class _Host(Protocol):
    """A group's replica on this node."""

    group: GroupId


H = TypeVar("H", bound=_Host)
_Rows = tuple[tuple[str, str, Callable[[H], float]], ...]
"""Name, help text and value function of each metric."""


def _group_metrics(prefix: str, counters: _Rows[H], gauges: _Rows[H], hosts: Sequence[H]) -> Iterator[Metric]:
    """Return every metric of the tables, with a value for each host. Counters begin at the node's start."""
    for kind, rows in ((CounterMetricFamily, counters), (GaugeMetricFamily, gauges)):
        for name, text, value_of in rows:
            family = kind(f"{prefix}_{name}", text, labels=["group"])
            for host in hosts:
                family.add_metric([str(host.group)], value_of(host))
            yield family


def _exchanges(host: LeaderlessPartition) -> Counts:
    return host.replica.anti_entropy.counts if host.replica.anti_entropy is not None else Counts()


_LEADERLESS_COUNTERS: Final[_Rows[LeaderlessPartition]] = (
    ("read_repairs", "Records sent to stale replicas by read repair.", lambda host: host.replica.reads.repairs),
    ("exchanges", "Comparisons with another replica, started by this one.", lambda host: _exchanges(host).exchanges),
    ("exchanges_equal", "Comparisons that found no difference.", lambda host: _exchanges(host).equal),
    ("exchanges_given_up", "Comparisons that were aborted.", lambda host: _exchanges(host).given_up),
    ("pulled", "Keys received in comparisons.", lambda host: _exchanges(host).pulled),
    ("pushed", "Keys sent to other replicas in comparisons.", lambda host: _exchanges(host).pushed),
    ("false_repairs", "Records sent in comparisons that changed nothing.", lambda host: _exchanges(host).false_repairs),
    ("crowded_keys", "Keys that have had 25 siblings or more.", lambda host: len(host.replica.sibling_counter.keys)),
    ("collected", "Tombstones that were collected.", lambda host: host.replica.tombstone_collector.collected),
    ("damaged_rows", "Rows found damaged.", lambda host: host.replica.row_repair.found),
)
_LEADERLESS_GAUGES: Final[_Rows[LeaderlessPartition]] = (
    ("recovering", "1 while the replica recovers from a lost disk.", lambda host: host.replica.is_recovering),
    (
        "siblings_max",
        "Highest number of siblings of a key so far.",
        lambda host: host.replica.sibling_counter.most_siblings,
    ),
    ("unflushed_rows", "Records in memory and log only.", lambda host: host.state.dirty_rows),
)


def leaderless_metrics(hosts: Iterable[LeaderlessPartition]) -> Iterator[Metric]:
    """Return the metrics of each replica on this node. Counters begin at the node's start."""
    found = list(hosts)
    yield from _group_metrics("kvstore_leaderless", _LEADERLESS_COUNTERS, _LEADERLESS_GAUGES, found)
    hints = GaugeMetricFamily("kvstore_leaderless_hints", "Keys with a hint for a peer.", labels=["group", "peer"])
    for host in found:
        for peer in host.replica.peers:
            hints.add_metric([str(host.group), peer], host.replica.hints.count(peer))
    yield hints


def hedging_metrics(counts: Hedged) -> Iterator[Metric]:
    """Return the metrics of hedged reads. All partitions share the latency estimates and the budget."""
    yield CounterMetricFamily("kvstore_quorum_reads", "Reads sent to other replicas.", value=counts.reads)
    yield CounterMetricFamily("kvstore_hedges", "Additional requests because a replica was slow.", value=counts.asked)
    yield CounterMetricFamily(
        "kvstore_hedges_won", "Reads that an additional request completed first.", value=counts.won
    )
    yield CounterMetricFamily(
        "kvstore_hedges_refused", "Additional requests not sent: budget exhausted.", value=counts.refused
    )


_MULTILEADER_COUNTERS: Final[_Rows[MultileaderPartition]] = (
    ("commits_applied", "Commits of other leaders that were applied.", lambda host: host.replica.applied_commits),
    ("commits_repeated", "Commits that were received again.", lambda host: host.replica.repeated_commits),
    ("damaged_rows", "Rows found damaged.", lambda host: host.replica.row_repair.found),
)
_MULTILEADER_GAUGES: Final[_Rows[MultileaderPartition]] = (
    ("recovering", "1 while the replica has no consistent state.", lambda host: host.replica.is_recovering),
    ("waiting_commits", "Commits that wait for earlier ones.", lambda host: len(host.replica.causal_buffer)),
    ("log_bytes", "Commits kept for other leaders.", lambda host: host.replica.log.bytes_kept),
    ("unflushed_rows", "Records in memory and log only.", lambda host: host.state.dirty_rows),
)


def multileader_metrics(hosts: Iterable[MultileaderPartition]) -> Iterator[Metric]:
    """Return the metrics of each replica on this node. Counters begin at the node's start."""
    found = list(hosts)
    yield from _group_metrics("kvstore_multileader", _MULTILEADER_COUNTERS, _MULTILEADER_GAUGES, found)
    lag = GaugeMetricFamily(
        "kvstore_multileader_lag", "Writes applied here that a peer lacks.", labels=["group", "peer"]
    )
    for host in found:
        for peer, link in host.replica.links.items():
            lag.add_metric([str(host.group), peer], link.lag(host.replica))
    yield lag


def transaction_metrics(status: TransactionsStatus) -> Iterator[Metric]:
    """Return the totals over all partitions that this node leads."""
    ended = CounterMetricFamily(
        "kvstore_transactions", "Transactions decided on this node, by result.", labels=["result"]
    )
    ended.add_metric(["committed"], status.committed)
    ended.add_metric(["refused"], status.refused)
    yield ended
    yield CounterMetricFamily(
        "kvstore_transactions_recovered",
        "Transactions recovered after their coordinator was lost.",
        value=status.recovered,
    )
    yield GaugeMetricFamily(
        "kvstore_transactions_prepared",
        "Prepared transactions that lock keys until the decision.",
        value=status.prepared,
    )
    yield GaugeMetricFamily("kvstore_locked_keys", "Keys locked by running transactions.", value=status.locked_keys)


def conflict_metrics(status: ConflictsStatus) -> Iterator[Metric]:
    """Return the metrics of one node. Several nodes may drop, and count, the same value."""
    lost = CounterMetricFamily("kvstore_conflicts", "Values dropped or refused, by reason.", labels=["reason"])
    for reason, count in status.dropped.items():
        lost.add_metric([reason], count)
    yield lost
    yield GaugeMetricFamily("kvstore_conflicts_kept", "Lost values in the ledger.", value=status.kept)
    yield GaugeMetricFamily(
        "kvstore_conflicts_kept_bytes", "Bytes of lost values in the ledger.", value=status.kept_bytes
    )
    pushed_out = "Lost values removed early because the ledger was full."
    yield CounterMetricFamily("kvstore_conflicts_pushed_out", pushed_out, value=status.pushed_out)


def group_metrics(replicas: Replicas) -> Iterator[Metric]:
    """Which Raft group carries each partition in leader mode, and the hand-overs between groups."""
    groups = GaugeMetricFamily(
        "kvstore_partition_group", "1 for the Raft group that carries a partition.", labels=["partition", "group"]
    )
    sizes = GaugeMetricFamily("kvstore_group_partitions", "Partitions that a shared group carries.", labels=["group"])
    metadata = replicas.metadata
    listed = listed_partitions(metadata)
    for host in replicas.raft_groups():
        if isinstance(host, SharedGroup):
            sizes.add_metric([str(host.group)], host.size)
            for place in listed[host.group]:
                groups.add_metric([str(place.partition.group), str(host.group)], 1)
        elif host.group != METADATA_GROUP:
            groups.add_metric([str(host.group)] * 2, 1)
    yield from (groups, sizes)
    yield CounterMetricFamily(
        "kvstore_hand_overs", "Hand-overs of partitions that the cluster has begun.", value=metadata.next_hand_over - 1
    )
    yield GaugeMetricFamily(
        "kvstore_hand_over_stage",
        "Stage of the present hand-over: 0 none, 1 preparing, 2 sealing, 3 adopting.",
        value=0 if metadata.hand_over is None else metadata.hand_over.stage,
    )
    yield GaugeMetricFamily(
        "kvstore_spread_stage",
        "Automatic spreading of a keyspace: 0 none, 1 it spreads or is measured, 2 it goes back.",
        value=0 if metadata.trial is None else 1 + metadata.trial.goes_back,
    )
    spreads = CounterMetricFamily("kvstore_spreads", "Keyspaces that spread by themselves.", labels=["result"])
    spreads.add_metric(["kept"], metadata.spreads_kept)
    spreads.add_metric(["undone"], metadata.spreads_undone)
    yield spreads
