"""Rules for limits, expiries and lock objects, which only tests reach."""

from chaos.mutations.patching import Rule, replace_with, return_false
from kvstore.client.transactions.read_write_set import ReadWriteSet
from kvstore.layers.coordination.acquisition import Acquisition
from kvstore.node.leader.rows.mvcc_store import PartitionRows

RULES = (
    Rule(
        "limits-end-transactions",
        "A transaction does not commit without an operation that exceeded a limit.",
        replace_with(ReadWriteSet, "refuse", lambda self, error: error),
        mode="transactions",
    ),
    Rule(
        "expired-reads-wait",
        "A value that a prepared transaction has read is not reported as expired before the decision.",
        replace_with(PartitionRows, "expired_reads", lambda self, locks: set()),
        mode="transactions",
    ),
    Rule(
        "lock-objects-have-one-caller",
        "Threads and tasks that share a lock object use it one after the other.",
        replace_with(Acquisition, "blocks", return_false),
        mode="transactions",
    ),
)
