"""Sums over all replicas of a node, for its status report and its metrics."""

from collections import Counter

from kvstore.node.causal.clock_refusals import ClockRefusals
from kvstore.node.causal.conflict_ledger import ConflictLedger
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.transactions.transaction_coordinator import TransactionCoordinators
from kvstore.node.replicas.registry import Replicas
from kvstore.node.status.document import ConflictsStatus, HintsStatus, TransactionsStatus


def transactions_status(replicas: Replicas, transaction_coordinators: TransactionCoordinators) -> TransactionsStatus:
    """Sum up the transactions of all partitions that this node leads."""
    partitions = [
        partition for partition in replicas.leader_partitions(only_used=True) if partition.admission.is_transactional
    ]
    leading = [group for group in replicas.raft_groups() if isinstance(group, PartitionGroup) and group.raft.is_leader]
    states = [group.state_of(partition_id) for group in leading for partition_id in group.with_open_transactions()]
    causal = [partition.replica.writes.transactions for partition in replicas.multileader_partitions()]

    committed = sum(each.admission.committed for each in partitions) + sum(each.committed for each in causal)
    refused = sum(each.admission.refused for each in partitions) + sum(each.refused for each in causal)
    active = (partition for group in leading for partition in group.queues.active.values())
    return TransactionsStatus(
        committed=committed,
        refused=refused,
        recovered=transaction_coordinators.recovered,
        prepared=sum(len(state.open.locks.prepared) for state in states if state is not None),
        locked_keys=sum(len(partition.admission.locks) for partition in active),
    )


def hints_status(replicas: Replicas) -> HintsStatus:
    """Sum up the hints of all partitions."""
    waiting: Counter[str] = Counter()
    all_hints = [partition.replica.hints for partition in replicas.leaderless_partitions()]
    for partition in replicas.leaderless_partitions():
        waiting.update({peer: partition.replica.hints.count(peer) for peer in partition.replica.state.peers})

    # The hint stores, for partitions without a replica here, count in their common budget.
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
