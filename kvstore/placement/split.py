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

from kvstore.core.ids import GroupId, KeyspaceId, NodeId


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
    is_forced: bool = False
    """Whether it ignores older clients that have used the keyspace lately, but are not connected."""
    request_id: int = 0
    """Identifies the request that began it, so that a retry does not begin another one."""

    @property
    def is_pausing(self) -> bool:
        """Whether the clients of the keyspace have to wait."""
        return self.stage is not SplitStage.COPYING


class EndedSplit(msgspec.Struct, frozen=True):
    """How a split has ended."""

    split: Split
    name: str
    """The name of its keyspace."""
    reason: str = ""
    """Why it was cancelled; empty if it has switched."""
    pause_ms: int = 0
    """From its last fence until the switch was proposed, as far as one leader of the metadata group has seen that."""

    @property
    def has_switched(self) -> bool:
        return not self.reason


class ParentReport(msgspec.Struct, frozen=True):
    """How far one replica of a parent is with the present stage."""

    parent: GroupId
    is_done: bool
    rows_copied: int = 0
    rows_total: int = 0
    digest: bytes = b""
    """From the fence on: equal for two replicas if they have the same writes."""


class NodeCheck(msgspec.Struct, frozen=True):
    """What only one node knows about a split that has not begun."""

    copied_bytes: int = 0
    """An estimate of the rows that it would copy; 0 if it has not measured them."""
    refusals: tuple[str, ...] = ()


class SplitPlan(msgspec.Struct, frozen=True):
    """What a requested split would do, and why it cannot."""

    name: str
    mode: str
    partitions_before: int
    partitions: int
    hash_tags: bool
    nodes_before: tuple[NodeId, ...]
    """The nodes that hold the keyspace. Each copies its own rows."""
    nodes_usable: int
    """On how many of the present nodes the new partitions can be."""
    is_balancing: bool
    """Whether the cluster spreads the new partitions without being asked to."""
    copied_bytes: int = 0
    """An estimate for all nodes together; 0 if it is unknown."""
    refusals: tuple[str, ...] = ()
    """Each names a reason, and what to do."""


class SplitProgress(msgspec.Struct, frozen=True):
    """How far the present split is. The rows of all replicas count."""

    split: Split
    name: str
    rows_copied: int = 0
    rows_total: int = 0
    waits_for: tuple[str, ...] = ()


class SplitView(msgspec.Struct, frozen=True):
    """The answer to every request about splits, as of the metadata with this epoch."""

    epoch: int
    running: SplitProgress | None = None
    last: EndedSplit | None = None
    plan: SplitPlan | None = None
    """Only in the answer to a `SplitRequest`."""
