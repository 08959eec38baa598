"""Sums over all replicas of a node, for its status report and its metrics.

A *hint* is a leaderless write that is kept for a replica which was down. An *offline leader* is an embedded database
that synchronizes a multileader keyspace from time to time. The *conflict ledger* keeps the values that lost a conflict.
"""

from collections import Counter

from kvstore.core.ids import NodeId
from kvstore.node.causal.clock_refusals import ClockRefusals
from kvstore.node.causal.conflict_ledger import ConflictLedger
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.txn.transaction_coordinator import TransactionCoordinators
from kvstore.node.replicas.registry import Replicas
from kvstore.node.status.document import ConflictsStatus, HintsStatus, OfflineLeaderStatus, TransactionsStatus
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.replica import MultileaderReplica


def transactions_status(replicas: Replicas, transaction_coordinators: TransactionCoordinators) -> TransactionsStatus:
    """Sum up the transactions of all partitions that this node leads."""
    partitions = [
        partition for partition in replicas.leader_partitions(only_used=True) if partition.admission.is_transactional
    ]
    leading = [group for group in replicas.raft_groups() if isinstance(group, PartitionGroup) and group.raft.is_leader]
    states = [group.state_of(number) for group in leading for number in group.with_open_transactions()]
    return TransactionsStatus(
        committed=sum(partition.admission.committed for partition in partitions),
        refused=sum(partition.admission.refused for partition in partitions),
        recovered=transaction_coordinators.recovered,
        prepared=sum(len(state.open.locks.prepared) for state in states if state is not None),
        locked_keys=sum(
            len(partition.admission.locks) for group in leading for partition in group.queues.active.values()
        ),
    )


def offline_leaders_status(replicas: Replicas) -> list[OfflineLeaderStatus]:
    """Describe the offline leaders of all partitions on this node."""
    links: dict[tuple[str, NodeId], list[tuple[MultileaderReplica, Link]]] = {}
    for partition in replicas.multileader_partitions():
        for link in partition.replica.links.values():
            if link.offline_relation is not None:
                links.setdefault((partition.keyspace.name, link.peer), []).append((partition.replica, link))
    found = []
    for (keyspace, peer), here in sorted(links.items()):
        _, first_link = here[0]
        relation = first_link.offline_relation
        lags = [link.lag(replica) for replica, link in here if link.ever_sent_vector]
        found.append(
            OfflineLeaderStatus(
                name=peer,
                keyspace=keyspace,
                prefix=relation.prefix.decode(errors="replace") if relation is not None else "",
                connected=any(peer not in replica.down for replica, _ in here),
                lag=sum(lags) if lags else None,
                heard_ms=replicas.offline_leader_message_at.get(peer, 0),
            )
        )
    return found


def hints_status(replicas: Replicas) -> HintsStatus:
    """Sum up the hints of all partitions."""
    waiting: Counter[str] = Counter()
    all_hints = [partition.replica.hints for partition in replicas.leaderless_partitions()]
    for partition in replicas.leaderless_partitions():
        waiting.update({peer: partition.replica.hints.count(peer) for peer in partition.replica.peers})
    budget = replicas.hint_stores.budget
    return HintsStatus(
        waiting={peer: count for peer, count in sorted(waiting.items()) if count},
        kept={str(owner): count for owner, count in replicas.hint_stores.hints().items()},
        returned=budget.returned + sum(hints.returned for hints in all_hints),
        dropped=budget.dropped + sum(hints.dropped for hints in all_hints),
        refused=budget.refused + sum(hints.refused for hints in all_hints),
    )


def conflicts_status(ledger: ConflictLedger, clock_refusals: ClockRefusals) -> ConflictsStatus:
    """Sum up the conflicts of all modes."""
    return ConflictsStatus(
        dropped={str(reason): count for reason, count in ledger.counts.items()},
        kept=ledger.entries,
        kept_bytes=ledger.size_bytes,
        pushed_out=ledger.evicted + clock_refusals.unrecorded,
    )
