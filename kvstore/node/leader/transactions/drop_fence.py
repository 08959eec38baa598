"""Keeps a keyspace that is being dropped from deciding transactions that also write to other keyspaces.

Their decisions would vanish with it. So a drop first sets the keyspace's flag `is_dropping`, and a partition's leader
calls this check before it proposes any step of a transaction.

A leader finds the flag in its ring, which may be outdated. But every revision of a keyspace's settings also passes
through the logs of its partitions. So a drop waits until the log has the revision with the flag, and a later leader
whose ring is older than its log assumes that the flag is set.
"""

from kvstore.core.errors import NotReady, TransactionConflict
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.transactions.messages import DecisionForgotten, PrepareRequest, TransactionBatch


def check_drop_fence(batch: TransactionBatch, keyspace: Keyspace, applied_revision: int) -> None:
    """Check a batch just before it is proposed. Raises NotReady or TransactionConflict."""
    if isinstance(batch, DecisionForgotten) and applied_revision < batch.revision:
        raise NotReady("the partition does not have the latest settings of its keyspace yet")
    if isinstance(batch, PrepareRequest) and batch.participants and _has_other_keyspaces(batch, keyspace):
        if keyspace.settings.is_dropping:
            raise TransactionConflict(f"keyspace {keyspace.name!r} is being dropped; nothing was written")
        if keyspace.revision < applied_revision:
            raise NotReady("the leader does not have the latest settings of the keyspace yet")


def _has_other_keyspaces(branch: PrepareRequest, keyspace: Keyspace) -> bool:
    return not all(keyspace.first_partition <= each <= keyspace.partitions[-1].id for each in branch.participants)
