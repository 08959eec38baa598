"""Requests of clients, or of peers on their behalf, and the answers of a node.

The server builds requests from the calls of clients, and `RequestRouter` takes them to the component that answers. A
request about data has the id of its partition in `group`; clients find that in the ring (`partitioning/ring.py`).
Requests about the cluster go to the leader of the metadata group, group 0.

Answers about data have a receipt, and every error is a `Failure`. All these classes also travel between nodes, so their
names and fields must stay compatible.
"""

from enum import IntEnum
from typing import Final

import msgspec

from kvstore.core.claims import Claims
from kvstore.core.errors import KvError, NotLeader, error_from_wire
from kvstore.core.ids import METADATA_GROUP, KeyspaceId, NodeId, PartitionId, RaftGroupId
from kvstore.core.text_format import shortened
from kvstore.data_model.log_entries import Seal
from kvstore.node.step.cluster_requests import (
    AccessRequest,
    AcknowledgeLossRequest,
    AddressReport,
    AlterKeyspaceRequest,
    ArchivePage,
    ArchiveRequest,
    ArchivesCopied,
    BackupLogRequest,
    BackupMarkRequest,
    BackupPageRequest,
    BackupRequest,
    CancelSplitRequest,
    ChangeReplicasRequest,
    ChangeReport,
    CountRowsRequest,
    FeedCopyPage,
    FeedCopyRequest,
    ForceVoterRequest,
    InventoryRequest,
    JoinRequest,
    LedgerPart,
    LedgerPartStored,
    NodeReport,
    PlanRequest,
    QuotaReport,
    RecoverRequest,
    RestorePageRequest,
    ShowSplitRequest,
    SplitCheckRequest,
    SplitReport,
    SplitRequest,
    StopNotice,
    SwitchKeyspacesRequest,
)
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import HomeCluster, OfflineLeader
from kvstore.planning.spreading import NodeUsage

MESSAGE_BYTES_MAX: Final = 800
"""Size of an error's message. Errors of unary calls travel in gRPC's metadata, which many clients limit to 8 KiB."""
FACT_BYTES_MAX: Final = 512
"""Size of one of an error's facts: more than the longest key has."""
_PLAIN: Final = str | int | bytes | None


class Acks(IntEnum):
    """Which replicas must have a write on disk before it is answered. DEFAULT is the setting of the keyspace."""

    DEFAULT = 0
    LEADER = 1
    MAJORITY = 2
    ALL = 3


class ReadLevel(IntEnum):
    """How fresh a read must be. DEFAULT is linearizable."""

    DEFAULT = 0
    LINEARIZABLE = 1
    LEADER = 2
    FOLLOWER = 3
    SNAPSHOT = 4
    """Leader mode: the state at the timestamp `as_of`. With 0 the present state; its timestamp is in the receipt."""


class Sloppy(IntEnum):
    """Leaderless: whether a hint for a replica that is down counts. DEFAULT is the setting of the keyspace."""

    DEFAULT = 0
    YES = 1
    NO = 2


class WriteRequest(msgspec.Struct, frozen=True, gc=False):
    """Append a batch of commands, as encoded by the client, to the partition's log."""

    group: PartitionId
    commands: bytes
    acks: int = 0
    """A value of `Acks`."""
    write_quorum: int = 0
    """Leaderless: how many replicas must have it on disk; 0: the setting of the keyspace."""
    sloppy: int = 0
    """A value of `Sloppy`."""
    after: bytes = b""
    """As in `ReadRequest`."""
    spans: bool = False
    """As in `ReadRequest`."""
    divisible: bool = False
    """Whether it is refused, and does not wait, if only some of its keys are locked."""
    expires_at: int = 0
    """Leaderless and multi-leader: the time on the node's monotonic clock from which it is refused; 0: never."""
    age_ms: int = 0
    """Milliseconds since the first attempt, if an earlier one may have been executed (`replication/attempts.py`)."""
    to_first_leader: bool = False
    """As in `ReadRequest`."""
    quota_exemptions: tuple[str, ...] = ()
    """The keyspaces whose quotas it passes. Only nodes set this (`requests/quota_exemptions.py`)."""
    bulk_calls: int = 0
    bulk_keys: int = 0
    """The batches of the application in a spanning write, and their keys. They only count as load."""
    only_node: str = ""
    """Leaderless and multi-leader: the only replica that may execute it (`replication/attempts.py`); empty: any."""
    never_waits: bool = False
    """Whether a transaction in one partition is aborted if it would have to wait for a lock."""
    caller_wall: int = 0
    """The time on its caller's clock (`leader/serving/expiry_dates.py`, `peers/jump_evidence.py`); 0: the node's."""
    ignores_claims: bool = False
    """Whether it is from a client of 1.0, whose layers do not mark their writes (`requests/claim_checks.py`)."""


class ReadRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the current versions of some keys of one partition. `max_staleness_ms` 0: any."""

    group: PartitionId
    keys: list[bytes]
    level: int = 0
    """A value of `ReadLevel`."""
    max_staleness_ms: int = 0
    read_quorum: int = 0
    """Leaderless: how many replicas must answer; 0: the setting of the keyspace."""
    after: bytes = b""
    """What the client has seen of the partition, encoded as in `clocks/session_token.py`. Only a replica that has all
    of it may answer. Empty: any replica.
    """
    as_of: int = 0
    """A timestamp, see `ReadLevel.SNAPSHOT`."""
    lock: bytes = b""
    """Leader mode: an encoded `transactions.messages.LockRequest`, if the keys are to be locked. With
    `spans`, a list with one for each key.
    """
    spans: bool = False
    """Leader mode: whether keys may belong to other partitions of the same group (`leader/serving/spanning.py`)."""
    divisible: bool = False
    """As in `WriteRequest`."""
    to_first_leader: bool = False
    """Multileader: whether it is forwarded to the first leader that is up (`partitioning/commit_order.py`)."""
    digests: int = 0
    """Multileader: the number of keys at the end for which the answer has only digests."""
    is_validated: bool = False
    """Whether a new snapshot may lack commits of other keys, because the client validates its reads of those."""
    caller_wall: int = 0
    """As in `WriteRequest`."""
    covers_keyspace: bool = False
    """Set by the leader when it chooses `as_of`, for the receipt (`spanning.covers_keyspace`)."""
    covers_partition: bool = False
    """Likewise (`spanning.covers_partition`)."""


class PageRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the next rows of a partition, from `start` to before `end` (empty: to the end)."""

    group: PartitionId
    start: bytes
    end: bytes = b""
    limit: int = 0
    """The most rows of the answer; 0: as many as fit."""
    bytes_max: int = 0
    keys_only: bool = False
    level: int = 0
    max_staleness_ms: int = 0
    read_quorum: int = 0
    after: bytes = b""
    """As in `ReadRequest`."""
    as_of: int = 0
    """As in `ReadRequest`."""
    may_be_empty: bool = False
    """Whether the sender understands `PageFound.resume`."""
    spans: bool = False
    """Leader mode: whether the rows of all partitions are wanted (`leader/serving/spanning.py`)."""
    beside: tuple[int, ...] = ()
    """Leader mode: the numbers in the keyspace of further partitions whose rows are wanted, if they can be merged."""
    omit: int = 0
    """The rows that the answer may leave out (`ranges.Omit`)."""
    caller_wall: int = 0
    """As in `WriteRequest`."""
    index: bytes = b""
    """Without a leader: an encoded `EntryRange`, whose entries are wanted in place of the rows."""


class HistoryRequest(msgspec.Struct, frozen=True, gc=False):
    """Leader mode: read the stored versions of a key, newest first, at most `limit` (0: all). Answer: a PageFound."""

    group: PartitionId
    key: bytes
    limit: int = 0
    before: int = 0
    """Only versions older than this timestamp; 0: all."""
    level: int = 0
    max_staleness_ms: int = 0
    after: bytes = b""
    """As in `ReadRequest`."""


class OutcomeRequest(msgspec.Struct, frozen=True, gc=False):
    """Find out how an operation ended in this partition.

    `node` is the replica that answers from its own memory; empty: the one that gets the request, or the leader. The
    field is not forwarded: the node that a request is forwarded to answers it.
    """

    group: PartitionId
    client: int
    sequence: int
    node: str = ""


class FeedRequest(msgspec.Struct, frozen=True, gc=False):
    """Read what is written in a partition after a position. The answer comes with the first change, or after `wait_ms`.

    `after` is the position of an earlier answer (`data_model/change_feed.py`). If it is empty, the answer comes at
    once, with the present position.
    """

    group: PartitionId
    after: bytes = b""
    prefix: bytes = b""
    """Only keys with this prefix."""
    is_key: bool = False
    """Whether `prefix` is a whole key, and only changes of that key are wanted."""
    wait_ms: int = 0
    node: str = ""
    """Leaderless: the replica that answers, as in `OutcomeRequest`."""
    expirations: bool = False
    """Leader mode: whether values that expire count as changes."""
    peek: bool = False
    """Whether only the first change is wanted, and no log is held for the reader."""


class CreateKeyspaceRequest(msgspec.Struct, frozen=True, gc=False):
    """Create a keyspace; group 0's leader plans its partitions."""

    settings: Settings
    if_absent: bool = False
    group: RaftGroupId = METADATA_GROUP
    home: HomeCluster | None = None
    """The home cluster, if an embedded database joins its keyspace."""


class DropKeyspaceRequest(msgspec.Struct, frozen=True, gc=False):
    """Drop a keyspace with all its data."""

    name: str
    group: RaftGroupId = METADATA_GROUP
    id: int | None = None
    """The id that it must have: the name may be in use again when a late or repeated request arrives."""
    revision: int | None = None
    """The revision that it must have: that for which its partitions have confirmed the drop."""
    keeps_grants: bool = False


class AdmitRequest(msgspec.Struct, frozen=True, gc=False):
    """Begin a session of an offline leader, which is an embedded database that synchronizes a keyspace.

    `before`: its earlier sessions, by which the cluster may know it.
    """

    keyspace: str
    leader: OfflineLeader
    before: tuple[int, ...]
    group: RaftGroupId = METADATA_GROUP


class ForgetRequest(msgspec.Struct, frozen=True, gc=False):
    """Remove an offline leader, so that no node waits for it any more."""

    name: NodeId
    group: RaftGroupId = METADATA_GROUP


class HoldFeedRequest(msgspec.Struct, frozen=True, gc=False):
    """Keep the whole feed of a keyspace, because a consumer group is about to store its first positions."""

    keyspace: KeyspaceId
    group: RaftGroupId = METADATA_GROUP


class ChangeClaimsRequest(msgspec.Struct, frozen=True, gc=False):
    """Add and remove claims of a keyspace."""

    keyspace: KeyspaceId
    added: Claims
    removed: Claims
    group: RaftGroupId = METADATA_GROUP


class ChangeHomeRequest(msgspec.Struct, frozen=True, gc=False):
    """Record, in an embedded database, the home cluster of a keyspace that it leads."""

    keyspace: str
    home: HomeCluster
    group: RaftGroupId = METADATA_GROUP


class TransferRequest(msgspec.Struct, frozen=True, gc=False):
    """Transfer the leadership of a group to a node; empty: to the best follower."""

    group: PartitionId
    to: str = ""


class HandOverRequest(msgspec.Struct, frozen=True, gc=False):
    """Hand a partition over to the group on the same nodes whose preferred leader is `to`.

    The answer is the epoch of the ring in which the hand-over has begun.
    """

    partition: PartitionId
    to: str
    group: RaftGroupId = METADATA_GROUP


class HandOverReport(msgspec.Struct, frozen=True, gc=False):
    """`node` has done its part of a stage of a hand-over (`partitioning/hand_over.py`). It ignores the answer."""

    node: str
    hand_over: int
    stage: int
    seal: Seal | None = None
    group: RaftGroupId = METADATA_GROUP


class UsageReport(msgspec.Struct, frozen=True, gc=False):
    """The load of `node`, for the leader of group 0 (`planning/spreading.py`). It ignores the answer."""

    node: str
    usage: NodeUsage
    group: RaftGroupId = METADATA_GROUP


class RepairRequest(msgspec.Struct, frozen=True, gc=False):
    """Leaderless: compare the replica of a partition on `node` with those of `peers` now.

    The answer is JSON, a `ComparedPeer` for each.
    """

    group: PartitionId
    node: str
    peers: list[str]
    check: bool = False
    """Compare only, without repairs."""


class ScrubRequest(msgspec.Struct, frozen=True, gc=False):
    """Read every row of the partitions on `node`. The answer is JSON, a `Scrubbed`."""

    node: str
    group: RaftGroupId = METADATA_GROUP


class WhyNotGcRequest(msgspec.Struct, frozen=True, gc=False):
    """Find out why `node` still keeps a key's tombstone. Leaderless: it is the collector of the key's partition.

    The answer is JSON, a `WhyNotGc`.
    """

    group: PartitionId
    node: str
    key: bytes


class ConflictsRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the conflict ledger of `node` for these partitions, newest entries first.

    The answer is MessagePack, a `LedgerPage`.
    """

    node: str
    groups: list[int]
    prefix: bytes = b""
    before: int = 0
    """Only entries recorded before this timestamp; 0: all."""
    limit: int = 0
    operation: tuple[int, int] | None = None
    """Only the value of this write."""
    brief: bool = False
    """Without the values."""
    group: RaftGroupId = METADATA_GROUP


class KeyCopyRequest(msgspec.Struct, frozen=True, gc=False):
    """Read what `node` itself has of a key. The answer is MessagePack, a `key_copies.KeyCopy`."""

    group: PartitionId
    node: str
    key: bytes


class StatusRequest(msgspec.Struct, frozen=True, gc=False):
    """Read the status report of `node`, as JSON."""

    node: str
    group: RaftGroupId = METADATA_GROUP
    sizes_of: tuple[str, ...] = ()
    """Keyspaces: answer with a `SizeReport` instead."""


class HoldLevelRequest(msgspec.Struct, frozen=True, gc=False):
    """Let `node` keep the cluster from using newer data formats, or end that (`metadata/level_hold.py`)."""

    node: str
    held: bool
    group: RaftGroupId = METADATA_GROUP
    ends_after_ms: int = 0
    """The healthy time after which the hold ends by itself; 0 for a hold without an end."""


LEADERS_EPOCH = 0
"""Asks the leader of group 0 for its epoch, which the answer has as a decimal number."""


class RingRequest(msgspec.Struct, frozen=True, gc=False):
    """Wait until `node` has the ring of this epoch, or a later one."""

    node: str
    epoch: int
    group: RaftGroupId = METADATA_GROUP
    is_stored: bool = False
    """Wait until the ring is in its rows on disk."""


DataRequest = WriteRequest | ReadRequest | PageRequest | HistoryRequest | OutcomeRequest | FeedRequest
ChangeRequest = (
    AccessRequest
    | AlterKeyspaceRequest
    | CreateKeyspaceRequest
    | DropKeyspaceRequest
    | SwitchKeyspacesRequest
    | AdmitRequest
    | ForgetRequest
    | ChangeHomeRequest
    | HoldFeedRequest
    | ChangeClaimsRequest
)
"""Changes that group 0 decides."""
AdminRequest = (
    ChangeRequest
    | TransferRequest
    | HandOverRequest
    | HandOverReport
    | ChangeReplicasRequest
    | ChangeReport
    | SplitRequest
    | SplitCheckRequest
    | CountRowsRequest
    | CancelSplitRequest
    | ShowSplitRequest
    | SplitReport
    | InventoryRequest
    | AcknowledgeLossRequest
    | RecoverRequest
    | ForceVoterRequest
    | UsageReport
    | PlanRequest
    | JoinRequest
    | AddressReport
    | NodeReport
    | QuotaReport
    | StopNotice
    | RepairRequest
    | ScrubRequest
    | WhyNotGcRequest
    | KeyCopyRequest
    | BackupRequest
    | ConflictsRequest
    | LedgerPart
    | LedgerPartStored
    | FeedCopyRequest
    | FeedCopyPage
    | ArchiveRequest
    | ArchivePage
    | ArchivesCopied
    | StatusRequest
    | RingRequest
    | HoldLevelRequest
)
Request = DataRequest | AdminRequest
NodeRequest = (
    StatusRequest
    | OutcomeRequest
    | FeedRequest
    | RepairRequest
    | WhyNotGcRequest
    | KeyCopyRequest
    | ScrubRequest
    | BackupMarkRequest
    | BackupPageRequest
    | BackupLogRequest
    | RestorePageRequest
    | RingRequest
    | ConflictsRequest
    | HoldLevelRequest
    | InventoryRequest
    | AcknowledgeLossRequest
    | ForceVoterRequest
    | SplitCheckRequest
    | CountRowsRequest
)
"""Requests whose field `node` names the node that has to answer; if it is empty, any node may."""


class Receipt(msgspec.Struct, frozen=True, gc=False):
    """How a request was served: what it got, as opposed to what it requested.

    A field that does not apply to the mode, or to the kind of request, keeps its default.
    """

    mode: str
    """The mode of the keyspace: "leader", "leaderless" or "multileader"."""
    group: PartitionId
    """The id of the partition in the cluster, as in the request."""
    partition: int
    """The number of the partition in its keyspace, from 0."""
    term: int
    """Leader mode: the Raft term of the replica that answered. It is 0 in the other modes."""
    node: str
    """The node that served the request; for a write, the leader or coordinator."""
    acknowledged: int = 0
    """The number of replicas that have the write, or that a leaderless read is from."""
    on_disk: int = 0
    """Of the replicas that have the write, those that have it on disk."""
    index: int = 0
    """Leader mode: the partition's log position of a write, or the last one that the replica of a read had applied.
    In the other modes it is the end of that replica's own log, and cannot be compared between replicas.
    """
    stamp: int = 0
    """The hybrid time of the answer."""
    staleness_ms: int = 0
    """Follower reads: an upper bound of how far the replica was behind."""
    by_lease: bool = False
    """Whether a linearizable read was served under the leader's lease, without a round of heartbeats."""
    sloppy: bool = False
    """Whether a leaderless write needed hints for its quorum."""
    siblings: int = 0
    """The largest number of siblings among the keys that were read or written."""
    repaired: int = 0
    """The number of stale replicas that a leaderless read has repaired."""
    position: bytes = b""
    """Multileader: the position of the replica, for requests with `after`."""
    covers_keyspace: bool = False
    """For a read that begins a snapshot: in the whole keyspace, `stamp` has all writes that were answered before the
    read, and none that were sent after its answer.
    """
    covers_partition: bool = False
    """The same, in the partition of each key that was read."""
    repaired_nodes: tuple[str, ...] = ()
    """The replicas that `repaired` counts."""
    queued_ms: int = 0
    """How long the request waited for the CPU of busy nodes (`requests/request_queue.py`); 0 if that was short."""
    answered_by: tuple[str, ...] = ()
    """Leaderless: the replicas that were read, or that have the write on disk."""


class Failure(msgspec.Struct, frozen=True, gc=False):
    """An error in a form that can be sent."""

    code: str
    message: str
    definite: bool
    retryable: bool
    facts: bytes
    """MessagePack map of plain values."""

    @classmethod
    def of(cls, error: KvError) -> "Failure":
        """Encode an error. Its message and all facts longer than any key are shortened."""
        facts = {name: _short(value) for name, value in error.facts.items() if isinstance(value, _PLAIN)}
        message = shortened(str(error), MESSAGE_BYTES_MAX)
        return cls(error.code, message, error.definite, error.retryable, msgspec.msgpack.encode(facts))

    @property
    def leader(self) -> str | None:
        """The actual leader, if the failure names it."""
        error = self.error() if self.code == NotLeader.code else None
        return error.leader if isinstance(error, NotLeader) else None

    def error(self) -> KvError:
        """Return the error as an instance of its own class."""
        return error_from_wire(self.code, self.message, msgspec.msgpack.decode(self.facts) if self.facts else {})


def _short(fact: str | int | bytes | None) -> str | int | bytes | None:
    if isinstance(fact, str):
        return shortened(fact, FACT_BYTES_MAX)
    return fact[:FACT_BYTES_MAX] if isinstance(fact, bytes) else fact


class Written(msgspec.Struct, frozen=True, gc=False):
    """Results of a write.

    MessagePack, Results of `data_model.commands`; leaderless: [[status, timestamp, decided, context] …].
    """

    results: bytes
    receipt: Receipt


class Found(msgspec.Struct, frozen=True, gc=False):
    """Versions of keys.

    MessagePack [StoredValue | nil …] in key order (`data_model.commands`); leaderless: [encoded versions | nil …].
    """

    versions: bytes
    receipt: Receipt


class PageFound(msgspec.Struct, frozen=True, gc=False):
    """Rows of a range.

    MessagePack [StoredRow …] (`data_model.commands`), and whether more follow; leaderless: [[key, versions] …].

    Of a history: [StoredVersion …].
    """

    rows: bytes
    more: bool
    receipt: Receipt
    resume: bytes = b""
    """Where the next page starts if this one has no rows, because it has passed many deleted keys."""
    spans: bool = False
    """Whether it has the rows of all partitions."""
    counted: int = 0
    """The number of existing keys that it leaves out."""


class OutcomeFound(msgspec.Struct, frozen=True, gc=False):
    """Result of an operation. MessagePack [status, timestamp] | nil."""

    outcome: bytes
    receipt: Receipt


class FeedFound(msgspec.Struct, frozen=True, gc=False):
    """Changes (`data_model.change_feed`), and the position after them and after those that did not match."""

    feed: bytes
    position: bytes
    behind_ms: int
    """Age difference between the partition's last write and the end of this feed; 0 if no changes follow."""
    receipt: Receipt
    kept_bytes: int = 0
    """After a peek: the size of the feed that counts towards `feed_bytes_max`."""


class ComparedPeer(msgspec.Struct, frozen=True, gc=False):
    """Result of a comparison. `failed`: why there was none, or why it was not completed."""

    peer: str
    failed: str = ""
    differing: int = 0
    pulled: int = 0
    """Keys that were updated on the replica that compared."""
    pushed: int = 0
    """Keys that were updated on the other replica."""
    skipped: int = 0
    """Keys, or leaves of the tree, that were skipped because they were just being written."""
    bytes: int = 0
    ms: int = 0


class Scrubbed(msgspec.Struct, frozen=True, gc=False):
    """Result of a scrub of a node's disk."""

    rows: int
    bytes: int
    damaged: int
    mending: int
    """Damaged rows that are requested from other replicas, or were written again."""
    ms: int


class WhyNotGc(msgspec.Struct, frozen=True, gc=False):
    """Why the tombstone of a key is kept."""

    state: str
    """"kept", "collected" (just now), "absent" (the key is unknown) or "alive" (it has a value)."""
    objections: dict[str, str] = {}
    """By node, why it does not agree to the removal."""


class AdminResult(msgspec.Struct, frozen=True, gc=False):
    """An admin request was executed. The result, if any, is JSON, unless the request says otherwise."""

    json: bytes = b""


Answer = Written | Found | PageFound | OutcomeFound | FeedFound | AdminResult | Failure
