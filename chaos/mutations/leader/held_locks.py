"""Rules that keep plain writes away from locks and elections."""

from chaos.mutations.patching import Rule, replace_with
from kvstore.node.leader.group import proposals
from kvstore.node.leader.rows.mvcc_store import PartitionRows

RULES = (
    Rule(
        "plain-writes-spare-locks",
        "A put, a delete or an edit neither replaces nor ends a lock that is held.",
        replace_with(PartitionRows, "holds_lock", lambda self, key: False),
    ),
    Rule(
        "locks-in-progress-are-spared",
        "A write spares a lock whose acquisition is in the log, but not applied yet.",
        replace_with(proposals, "locks_written", lambda writes: set()),
    ),
)
