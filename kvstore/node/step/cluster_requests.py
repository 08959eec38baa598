"""Requests that change a running cluster or copy its data: members, moves, plans, splits, recovery, backups.

`requests.py` has all other requests, and the answers.
Nodes forward them under their class names, so these must not change. `group` is the partition or Raft group to
which a request is routed, mostly the metadata group (group 0). Some answers are a ring epoch (`partitioning/ring.py`).
Nodes repeat their reports, and do not wait for an answer.
"""

from typing import Final

import msgspec

from kvstore.access.actions import AccessAction
from kvstore.core.ids import (
    METADATA_GROUP,
    NEVER,
    Incarnation,
    KeyspaceId,
    NodeId,
    PartitionId,
    RaftGroupId,
    ReplicaSetId,
)
from kvstore.data_model.log_entries import LogPosition
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.partitioning.replica_change import Progress
from kvstore.partitioning.split import NodeCheck, ParentReport, SplitStage
from kvstore.planning.cluster_plan import PlanAction
from kvstore.planning.disk_room import DiskUsage
from kvstore.planning.recovery_plan import Inventory
from kvstore.planning.spreading import CallMix


class AlterKeyspaceRequest(msgspec.Struct, frozen=True, gc=False):
    """Replace the settings of a keyspace, if it still has this revision. The answer is the epoch of the new ring."""

    keyspace: KeyspaceId
    revision: int
    settings: Settings
    group: RaftGroupId = METADATA_GROUP


class KeyspaceSwitch(msgspec.Struct, frozen=True, gc=False):
    """The hidden keyspace of a restore takes its final `name`. Only the keyspace `replaced` may have that name now."""

    name: str
    staged: KeyspaceId
    replaced: int
    revision: int | None = None
    """The revision that the replaced keyspace must have to be dropped; None: any."""


class SwitchKeyspacesRequest(msgspec.Struct, frozen=True):
    """End a restore. The answer is the epoch of the new ring."""

    switches: tuple[KeyspaceSwitch, ...]
    group: RaftGroupId = METADATA_GROUP


class AccessRequest(msgspec.Struct, frozen=True):
    """Change users, roles or tokens. The answer is the epoch of the metadata with the change."""

    action: AccessAction
    group: RaftGroupId = METADATA_GROUP


class ChangeReplicasRequest(msgspec.Struct, frozen=True, gc=False):
    """Change a replica set, or the Raft group that has this partition. Without replicas, cancel its change.

    The first is the preferred leader. The answer is the epoch of the ring in which the change has begun.
    """

    target: ReplicaSetId = msgspec.field(name="partition")
    replicas: tuple[str, ...]
    group: RaftGroupId = METADATA_GROUP


class ChangeReport(msgspec.Struct, frozen=True, gc=False):
    """The progress of `node` in a step of a replica change. It ignores the answer."""

    node: str
    change: int
    step: int
    progress: Progress
    group: RaftGroupId = METADATA_GROUP


class SplitRequest(msgspec.Struct, frozen=True):
    """Begin to split the partitions of a keyspace. The answer is JSON, a `SplitView`, and does not wait for the end.

    Nothing begins if the keyspace has this many partitions, or if the same split runs already.
    """

    name: str
    partitions: int
    hash_tags: bool | None = None
    """None keeps the setting."""
    is_dry_run: bool = False
    """Only answer with the plan. It lists the refusals that are otherwise raised as InvalidRequest."""
    request_id: int = 0
    """A random number. A retry with the same one does not begin a split again that was cancelled meanwhile."""
    checks: dict[NodeId, NodeCheck] = {}
    """The answers to `SplitCheckRequest`. Without them, a node's obstacle cancels the split after it has begun."""
    group: RaftGroupId = METADATA_GROUP


class SplitCheckRequest(msgspec.Struct, frozen=True, gc=False):
    """Ask `node` whether it can take part in a split of a keyspace. The answer is JSON, a `NodeCheck`."""

    node: str
    name: str
    group: RaftGroupId = METADATA_GROUP


class CountRowsRequest(msgspec.Struct, frozen=True, gc=False):
    """Count a page of the rows that `node` has of a partition, for the plan of a split. The answer is a `RowCount`."""

    node: str
    partition: PartitionId
    start: bytes
    group: RaftGroupId = METADATA_GROUP


class CancelSplitRequest(msgspec.Struct, frozen=True, gc=False):
    """Cancel the split with this number, unless it has ended. The answer is JSON, a `SplitView`."""

    number: int
    group: RaftGroupId = METADATA_GROUP


class ShowSplitRequest(msgspec.Struct, frozen=True, gc=False):
    """Show the present split and the last one. The answer is JSON, a `SplitView`."""

    group: RaftGroupId = METADATA_GROUP


class SplitReport(msgspec.Struct, frozen=True):
    """The progress of `node` in a stage of a split. Every member reports, also one without replicas."""

    node: str
    incarnation: Incarnation
    boot: int
    split: int
    attempt: int
    stage: SplitStage
    parents: tuple[ParentReport, ...] = ()
    has_hints: bool = False
    obstacle: str = ""
    """Cancels the split. It names the node, the reason, and what to do."""
    group: RaftGroupId = METADATA_GROUP
    has_commits: bool = False
    """Whether it coordinates a two-phase commit with a parent that is not decided yet."""
    has_stored_switch: bool = False
    """Leader mode, after the last stage: the node has the switch of this split on its disk."""


class InventoryRequest(msgspec.Struct, frozen=True, gc=False):
    """List the replicas of `node`. The answer is MessagePack, an `Inventory`."""

    node: str
    group: RaftGroupId = METADATA_GROUP


class AcknowledgeLossRequest(msgspec.Struct, frozen=True, gc=False):
    """End the reports of lost writes at `node` (`upkeep/lost_writes.py`)."""

    node: str
    group: RaftGroupId = METADATA_GROUP


class RecoverRequest(msgspec.Struct, frozen=True):
    """Log the recovery from a disaster (`members/disaster_recovery.py`). The answer is JSON, a `RecoveryPlan`."""

    lost_nodes: tuple[NodeId, ...]
    inventories: dict[NodeId, Inventory]
    group: RaftGroupId = METADATA_GROUP


class ForceVoterRequest(msgspec.Struct, frozen=True, gc=False):
    """Make the replica of `target` on `node` its only voter, after the recovery with the number `change`."""

    node: str
    target: RaftGroupId
    change: int
    term: int
    last: LogPosition | None = None
    """Group 0, which is forced before the recovery is logged: where its log must end."""
    group: RaftGroupId = METADATA_GROUP


class PlanRequest(msgspec.Struct, frozen=True, gc=False):
    """Show or change the plan of the cluster (`planning/cluster_plan.py`)."""

    action: PlanAction
    group: RaftGroupId = METADATA_GROUP


class JoinRequest(msgspec.Struct, frozen=True, gc=False):
    """Admit a node to the cluster. The answer is JSON, a `MemberList`; if it is empty, the request is repeated."""

    cluster: str
    node: NodeInfo
    incarnation: Incarnation
    timeline: int
    """Not 0: the node has data. The request only checks that it belongs to this cluster, and the answer is empty."""
    newest_level: int
    functions: list[str]
    """The merge functions of the node."""
    group: RaftGroupId = METADATA_GROUP


class AddressReport(msgspec.Struct, frozen=True, gc=False):
    """A member as its configuration describes it, which differs from the metadata. It ignores the answer."""

    node: NodeInfo
    group: RaftGroupId = METADATA_GROUP


class NodeReport(msgspec.Struct, frozen=True, gc=False):
    """What the planner needs to know of `node` (`members/node_reports.py`). It ignores the answer."""

    node: str
    sizes: dict[KeyspaceId, int] = {}
    """Mean bytes of a partition, for its largest keyspaces."""
    load: dict[KeyspaceId, float] = {}
    """Operations per second, for its busiest keyspaces."""
    leads: int = 0
    is_leaving: bool = False
    """Whether it is leaving by its own metadata, and it keeps nothing and waits for no forwarded write."""
    hint_stores: int = 0
    ledger_entries: int = 0
    """The size of its conflict ledger; 0 if other nodes have all entries."""
    group: RaftGroupId = METADATA_GROUP
    disk: DiskUsage | None = None
    uneven_sizes: dict[PartitionId, int] = {}
    """Bytes of its largest partitions in keyspaces with hash tags."""
    calls: dict[KeyspaceId, CallMix] = {}
    stored_epoch: int = 0
    """If it has missed replica changes: the epoch of the metadata on its disk."""
    closed_replicas: tuple[ReplicaSetId, ...] = ()
    """Of the replica sets whose changes it has missed, those of which it keeps the rows of a former replica."""


class QuotaReport(msgspec.Struct, frozen=True, gc=False):
    """The bytes of the partitions on `sender`, in keyspaces with hash tags and a quota (`upkeep/quota_reports.py`)."""

    sender: str
    sizes: dict[KeyspaceId, dict[PartitionId, int]]
    group: RaftGroupId = METADATA_GROUP


class StopNotice(msgspec.Struct, frozen=True, gc=False):
    """`sender` is stopping: forward requests to other replicas. The answer follows the requests forwarded so far."""

    sender: str
    group: RaftGroupId = METADATA_GROUP


class BackupMarkRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the position of the replica on `node`, and set its clock beyond the timestamp `closes`.

    admin.proto describes the requests of backups. Their answer is MessagePack, a `data_model.backup_data.BackupAnswer`.
    """

    group: PartitionId
    node: str
    closes: int = 0
    is_from_cluster: bool = False
    """Whether a node derived `closes` from a log of this cluster. It is then accepted however far ahead it is."""


BACKUP_PAGE_BYTES: Final = 512 << 10
"""A page, or a part of a log, ends after this many bytes. Small rows of this size take a node some 10 ms."""


class BackupPageRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the next rows of the replica on `node`, as they are stored."""

    group: PartitionId
    node: str
    start: bytes
    end: bytes = b""
    bytes_max: int = 0
    after: bytes = b""
    digest: bytes = b""
    others: bytes = b""


class BackupLogRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the next writes in the log of the replica on `node`."""

    group: PartitionId
    node: str
    after: bytes


class RestorePageRequest(msgspec.Struct, frozen=True, gc=False):
    """Multileader and leaderless: write rows of a backup to the replica on `node`."""

    group: PartitionId
    node: str
    rows: bytes
    after: bytes = b""


BackupRequest = BackupMarkRequest | BackupPageRequest | BackupLogRequest | RestorePageRequest


class LedgerPart(msgspec.Struct, frozen=True, gc=False):
    """Store entries of the conflict ledger of a node that leaves (`causal/ledger_transfer.py`)."""

    sender: str
    upto: int
    """The timestamp of the last entry."""
    entries: bytes
    """MessagePack, a list of `LedgerEntry`."""
    group: RaftGroupId = METADATA_GROUP


class LedgerPartStored(msgspec.Struct, frozen=True, gc=False):
    """Confirms that a `LedgerPart` is on disk."""

    upto: int
    group: RaftGroupId = METADATA_GROUP


class FeedCopyRequest(msgspec.Struct, frozen=True, gc=False):
    """Send `sender` the page of a change feed after a position; empty: the first page (`feeds/feed_copy.py`)."""

    group: PartitionId
    sender: str
    copy: int
    """Identifies the copy."""
    after: bytes
    is_inquiry: bool = False
    """Whether only `lost_upto_ms` of the response is wanted."""


class FeedCopyPage(msgspec.Struct, frozen=True, gc=False):
    """The response to a `FeedCopyRequest`. `position` is the end of the page, `log_end` that of the sender's log."""

    group: PartitionId
    copy: int
    after: bytes
    feed: bytes
    position: bytes
    is_first: bool
    log_end: bytes
    logged_ms: list[int] = []
    """When each batch was logged."""
    is_watched: bool = False
    lost_upto_ms: int = NEVER
    """The time of the last change that the sender has lost early; 0: none. NEVER: it has no feed to offer."""


class ArchiveRequest(msgspec.Struct, frozen=True, gc=False):
    """Send `sender` the last writes of a leader partition up to the position `before` (`feeds/archive_copy.py`)."""

    group: PartitionId
    sender: str
    before: int
    owner: PartitionId
    """The partition whose keys are wanted: this one, or an ancestor whose archive the sender shares among children."""


class ArchivePage(msgspec.Struct, frozen=True, gc=False):
    """The response to an `ArchiveRequest`: all writes between two positions. They are equal if there are no more."""

    group: PartitionId
    sender: str
    after: int
    before: int
    owner: PartitionId
    writes: bytes
    is_complete: bool
    """Whether the sender expects no older writes itself."""
    lost_upto_ms: int = 0
    """The time of the last write that the sender is known to have lost early; 0: none."""


class ArchivesCopied(msgspec.Struct, frozen=True, gc=False):
    """The new replica `sender` of the move with this number has the past writes of the retained feeds."""

    change: int
    sender: str
    group: RaftGroupId = METADATA_GROUP
