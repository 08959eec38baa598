"""The fields of a node's status report. `NodeStatus`, at the end, is the whole document.

`report.py` fills it in, and the shell, `/api/v1/status` and monitoring get it as JSON. So the field names are a public
interface.
"""

import msgspec

from kvstore.node.members.level_raise import LevelStatus
from kvstore.node.metadata.rebuild import Outlook
from kvstore.node.status.members import MemberStatus, MoveStatus
from kvstore.node.upkeep.lost_writes import Loss
from kvstore.node.upkeep.scrubber import ScrubStatus
from kvstore.partitioning.split import EndedSplit, SplitProgress
from kvstore.planning.cluster_plan import Advice, ZoneLoss
from kvstore.replication.leaderless.hedging import HedgingCounts
from kvstore.replication.leaderless.staleness import StalenessCounts


class PeerStatus(msgspec.Struct, frozen=True):
    """Another node, as seen by this one."""

    up: bool
    heard_ms_ago: int | None
    clock_ahead_ms: int
    suspicion: float
    """How likely it has failed: φ of `node/peers/failure_detector.py`. From 3 on, other nodes are preferred."""
    patience_ms: int
    """How long leaderless reads wait for it before they query one more replica."""
    round_trip_ms: int = 0
    """0 if it is near (`node/peers/round_trip.py`), or not measured."""


class PeerProgress(msgspec.Struct, frozen=True):
    """Progress of a follower, as known to its leader."""

    node: str
    pace: str
    match: int
    next: int
    inflight: int
    recovering: bool
    down: bool


class PartitionStatus(msgspec.Struct, frozen=True):
    """One replica on this node."""

    group: int
    keyspace: str
    partition: int
    role: str
    leader: str | None
    term: int
    commit: int
    applied: int
    last: int
    log_start: int
    standing: str
    quiesced: bool
    unflushed_rows: int
    followers: list[PeerProgress]
    """What the leader knows of the others; empty on followers."""
    mode: str = "leader"
    expired_rows: int = 0
    """Leader mode: expired values that this node has removed from its disk."""
    replicas: list[str] = []
    """Leaderless and multileader: the nodes of all replicas, this one included."""
    hints: dict[str, int] = {}
    """Leaderless: keys with hints for other replicas, by replica."""
    hints_dropped: int = 0
    read_repairs: int = 0
    exchanges: int = 0
    """Leaderless: comparisons with other replicas that this one began and completed."""
    exchanged_keys: int = 0
    """Leaderless: keys that these comparisons repaired, on either side."""
    siblings_max: int = 0
    """Leaderless: the largest number of siblings that a key had here."""
    damaged_rows: int = 0
    collected: int = 0
    """Leaderless: tombstones removed since the start."""
    kept_tombstones: int = 0
    """Leaderless: tombstones that are overdue, because the transactions that wrote their keys are not settled."""
    staleness: StalenessCounts | None = None
    """Leaderless: how stale replicas were, as found by reads of two or more of them in the last hour."""
    lacks: str = ""
    """The merge function of the keyspace, if this node does not have it. The replica then answers no clients."""
    lag: dict[str, int] = {}
    """Multileader: writes applied here that other leaders did not have on disk at their last message, by leader."""
    topology: str = ""
    """Multileader: which leaders send their writes to which others."""
    hub: str | None = None
    """The hub of a star topology at present, as known to this leader."""
    raft_group: int | None = None
    """Leader mode: the group that carries the partition. Term, indexes and followers are those of its log."""
    lacks_second_copy: bool = False
    """Multileader: whether writes without a chosen quorum get one disk, because no near replica is in contact."""


class HintsStatus(msgspec.Struct, frozen=True):
    """Hints of leaderless replicas and of this node as a fallback node; counts are since the start."""

    waiting: dict[str, int]
    """Keys for which replicas on this node have hints in memory, by target."""
    kept: dict[str, int]
    """Hints on disk for partitions without a replica on this node, by target."""
    returned: int
    dropped: int
    """Hints for which there was no space, or whose target is gone. Anti-entropy repairs their keys."""
    refused: int
    """Records that were not accepted as hints, by this node or by others at its request."""


class ConflictsStatus(msgspec.Struct, frozen=True):
    """The conflict ledger of this node; counts are since the start."""

    dropped: dict[str, int]
    """Values that were dropped or refused here, by reason."""
    kept: int
    """Entries that can be listed and restored, older ones included."""
    kept_bytes: int
    pushed_out: int
    """Entries that were removed before their time, for lack of space."""


class TransactionsStatus(msgspec.Struct, frozen=True):
    """Transactions in the partitions that this node leads; counts are since its start."""

    committed: int
    """Transactions that the partitions of this node committed."""
    refused: int
    """Transactions that failed because of a conflict."""
    recovered: int
    """Transactions that their coordinator left open when it was lost, and that a participant ended."""
    prepared: int
    """Transactions that are prepared here and wait for a decision elsewhere. They lock keys."""
    locked_keys: int


class MergeFunctionStatus(msgspec.Struct, frozen=True):
    """Work of a merge function since the node's start."""

    merges: int
    """Keys whose siblings became one value."""
    failures: int
    """Keys whose siblings stayed, because the function failed."""
    last_failure: str


class OfflineLeaderStatus(msgspec.Struct, frozen=True):
    """An offline leader (`partitioning/nodes.py`); in an embedded database, a node of the home cluster."""

    name: str
    keyspace: str
    prefix: str
    connected: bool
    lag: int | None
    """Writes applied here that it lacked at its last message to this node; None without a message since the start."""
    heard_ms: int
    """Time of that message, in ms since 1970; 0: unknown."""
    waiting: int | None = None
    """Writes that it had then, and this node lacks."""
    refused: bool = False
    problem: str = ""
    """Why those writes wait, if this node does not take them."""


class BackupStatus(msgspec.Struct, frozen=True):
    """The backup schedule of the cluster. Times are in ms since 1970."""

    read_ms: int
    """When this node read the schedule."""
    target: str = ""
    every_ms: int = 0
    running_on: str = ""
    last_success_ms: int = 0
    """0: never."""
    last_node: str = ""
    failures: int = 0
    """Runs in a row that have failed."""
    failure_code: str = ""
    is_overdue: bool = False
    warning: str = ""

    def problems(self) -> list[str]:
        """Return a problem if backups are missing. A slow run is none, nor is a failure after a recent success."""
        has_recent_backup = self.last_success_ms > 0 and not self.is_overdue
        is_failing = self.failures > 0 and not has_recent_backup
        is_stalled = self.is_overdue and not self.running_on
        if is_failing or is_stalled:
            return ["the scheduled backups are missing: mend what `kvstore backup schedule` shows, or add --remove"]
        return []


class Busiest(msgspec.Struct, frozen=True):
    """The operations a second of the last seconds, estimated from a sample. The highest come first."""

    keys: list[tuple[str, str, int]]
    """Keyspace, key as printable text, and rate."""
    clients: list[tuple[str, str, int]]
    """User, host and rate."""


class NodeStatus(msgspec.Struct, frozen=True):
    """The whole report. `healthy` is this node's own view: it knows of no `problems`."""

    node: str
    cluster: str
    timeline: int
    zone: str
    incarnation: str
    founded: bool
    ready: bool
    healthy: bool
    problems: list[str]
    epoch: int
    leads: int
    replicas: int
    requests_open: int
    bytes_open: int
    storage_bytes: int
    storage_bytes_max: int
    clock_ahead_ms: int
    peers: dict[str, PeerStatus]
    hints: HintsStatus
    hedged: HedgingCounts
    merge_functions: dict[str, MergeFunctionStatus]
    """The merge functions of this node, by NAME@VERSION."""
    groups: list[PartitionStatus]
    scrub: ScrubStatus
    conflicts: ConflictsStatus
    transactions: TransactionsStatus
    format_level: LevelStatus
    outside: list[OfflineLeaderStatus] = []
    """Multileader: the offline leaders."""
    unlisted: dict[int, int] = {}
    """Partitions that `groups` leaves out, by their Raft group. They have the state of its listed ones."""
    keyspaces: int = 0
    warnings: list[str] = []
    """What an operator should change, though the node is healthy: certificates, and missing protection."""
    members: dict[str, MemberStatus] = {}
    moves: list[MoveStatus] = []
    partitions_lacking_replicas: int = 0
    undelivered: list[str] = []
    """The nodes that have been away, and may have writes that no replica has yet."""
    quotas: dict[str, tuple[int, int]] = {}
    """The size and the quota of each keyspace that has one, and a replica here."""
    redis: str = ""
    """The address at which the node listens for Redis clients; empty: none."""
    operations: dict[str, int] = {}
    """Operations that the node has served since its start, by kind."""
    call_durations: dict[str, list[int]] = {}
    """Reads and writes since its start, in each bucket of `kvstore_request_seconds`; not cumulative."""
    storage_free_bytes: int = 0
    lost_writes: list[Loss] = []
    """The losses that no operator has acknowledged."""
    takes_backups: bool = False
    """Whether the node would follow a backup schedule. Embedded and simulated nodes do not."""
    backups: BackupStatus | None = None
    storage_file_bytes: int = 0
    """The size of the data file and the journal. `storage_bytes` of it are in use."""
    archive_bytes: int = 0
    """The part of `storage_bytes` with past writes that are kept beside the logs, for watches and backups."""
    replacements: list[Outlook] = []
    """What happens to the members that are down. Only the leader of the metadata group knows that."""
    zones: tuple[ZoneLoss, ...] = ()
    """What the loss of each zone would stop."""
    advice: tuple[Advice, ...] = ()
    leader_zone: str = ""
    """The zone that all running nodes prefer for leaders; empty: none."""
    split: SplitProgress | None = None
    """The split in progress. Only the leader of the metadata group knows its rows, and what it waits for."""
    cancelled_split: EndedSplit | None = None
    """The last split, if it was cancelled in the last hour."""
    version: str = ""
    """The version of kvstore that the node runs. Simulated nodes have none."""
    emptied: tuple[tuple[int, tuple[int, ...]], ...] = ()
    """The last recoveries that have let replica sets begin without data: the number of each change, and these sets."""
    busiest: Busiest | None = None
    """Only administrators get it."""
    has_expired_certificate: bool = False
    """Whether clients and peers refuse new connections to the node, because its certificate or a CA has expired."""
    time_ahead_ms: int = 0
    """How far the time of leader mode is ahead of the wall clock, after a clock was wrong. It is negative while
    the node holds back a jump of its clock."""
