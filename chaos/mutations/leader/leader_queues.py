"""Rules of the queues at a leader: for the disk, for the apply budget, for two-phase commits, and for locks."""

from collections.abc import Callable
from math import inf
from typing import Any

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.client.foundation import turn
from kvstore.node.leader.group.apply_budget import ApplyBudget, may_take_long
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.node.leader.transactions.transaction_coordinator import TransactionCoordinators
from kvstore.node.replicas.write_gathering import WriteGathering
from kvstore.transactions.lock_queue import LockQueue

Function = Callable[..., Any]


def _wait_for_idle_disk(finish: Function) -> Function:
    def broken(self: WriteGathering, *arguments: Any) -> None:
        self._waits_for_batch = 0
        finish(self, *arguments)

    return broken


def _defer_only_long_writes(defer: Function) -> Function:
    return lambda self, writes, commits: defer(self, [each for each in writes if may_take_long(each.batch)], commits)


def _drop_with_locks(start_queued: Function) -> Function:
    def broken(self: TransactionCoordinators, out: Any) -> None:
        for transaction, queued in list(self._queued.items()):
            self._queued[transaction] = queued._replace(has_locks=False)
        start_queued(self, out)

    return broken


def _prefer_cached_timestamp(timestamp_of: Function) -> Function:
    return lambda self, key: self._large_timestamps.get(key) or timestamp_of(self, key)


def _keep_cached_timestamps(freeze: Function) -> Function:
    def broken(self: PartitionRows, *arguments: Any) -> Any:
        timestamps = dict(self._large_timestamps)
        flush = freeze(self, *arguments)
        self._large_timestamps = timestamps
        return flush

    return broken


RULES = (
    Rule(
        "busy-disks-take-own-writes",
        "A collected write waits only for the disk writes that were pending at its arrival.",
        wrap_with(WriteGathering, "finish", _wait_for_idle_disk),
    ),
    Rule(
        "writes-keep-their-turn",
        "A write waits behind a deferred update with the same client and key.",
        wrap_with(ApplyBudget, "defer", _defer_only_long_writes),
    ),
    Rule(
        "budget-counts-open-entries",
        "The apply budget counts a write until its entry is applied.",
        replace_with(ApplyBudget, "on_proposed", lambda self, last: setattr(self, "admitted_rows", 0)),
    ),
    Rule(
        "queued-commits-end-their-locks",
        "A commit with locks runs even if its deadline has passed in the coordinator's queue.",
        wrap_with(TransactionCoordinators, "_start_queued", _drop_with_locks),
        mode="transactions",
    ),
    Rule(
        "wounded-waiters-fail-at-once",
        "A transaction that has lost a lock does not wait for another one.",
        replace_with(LockQueue, "take_refused", lambda self, locks: []),
        mode="transactions",
    ),
    Rule(
        "lock-holders-take-turns",
        "A client that asks for a distributed lock again waits behind the others.",
        replace_with(turn, "RESERVE_S", inf),
        mode="transactions",
    ),
    Rule(
        "cached-stamps-follow-writes",
        "A condition on a large value uses its cached timestamp only while the key was not written.",
        wrap_with(PartitionRows, "timestamp_of", _prefer_cached_timestamp),
    ),
    Rule(
        "cached-stamps-end-with-flushes",
        "The cached timestamps of large values are dropped when a flush begins.",
        wrap_with(PartitionRows, "freeze", _keep_cached_timestamps),
    ),
)
