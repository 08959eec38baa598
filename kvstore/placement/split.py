"""A split: a leaderless or multileader keyspace gets more partitions while clients use it.

Each present partition is a *parent*. Its replicas divide their own rows among its *children* on the same nodes, so no
row crosses the network. The metadata has one split at a time. It advances when every node has reported its part:

    stage      the replicas of the parents                    a node reports
    COPYING    serve clients, and copy their rows             how far it is; it is done when little is left to copy
    FENCED     refuse clients, and continue to replicate      the digest of each parent; it is done when it has no hints
    SEALING    apply nothing more, and copy the rest          the same, when its children and seals are on disk

If the sealed replicas of each parent have equal digests, one metadata entry *switches*: it replaces the keyspace by one
with a new id whose partitions are the children. Until then the split can be cancelled. Only the metadata lifts a fence,
never a timer, so a parent and its child never both serve.
"""

from enum import IntEnum

import msgspec

from kvstore.core.ids import GroupId, KeyspaceId


class SplitStage(IntEnum):
    """The stages of a split, in their order."""

    COPYING = 1
    FENCED = 2
    SEALING = 3


class Split(msgspec.Struct, frozen=True):
    """A split in progress. Numbers rise, and are never used twice."""

    number: int
    keyspace: KeyspaceId
    partitions: int
    """How many partitions the keyspace will have."""
    hash_tags: bool
    """Whether the keyspace will have hash tags."""
    stage: SplitStage = SplitStage.COPYING
    attempt: int = 1
    """Rises when a pause took too long and the split returns to COPYING. The replicas keep what they have copied."""


class ParentReport(msgspec.Struct, frozen=True):
    """How far one replica of a parent is with the present stage."""

    parent: GroupId
    is_done: bool
    rows_copied: int = 0
    rows_total: int = 0
    digest: bytes = b""
    """From the fence on: equal for two replicas if they have the same writes."""
