"""The interface of `Node.step`: the events that go in, the messages between nodes, and the `Effects` that come out.

The server and the simulator create the events and carry out the effects. `node/disk_writes.py` explains batches and
tickets.

`batch` is given to the disk, and `send` may leave at once. Messages that depend on a batch stay inside the node until
the disk has reported `Persisted`, and leave as `send` of a later step. `replies` are final. `rows` are in the log
already: no message waits for them, and they may be written in parallel with batches.
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum, StrEnum

import msgspec

from kvstore.core.format_levels import FIRST_LEVEL
from kvstore.core.ids import Incarnation, Millis, NodeId, PartitionId, ReplicaSetId, TimelineId
from kvstore.node.step.requests import Answer, Request
from kvstore.partitioning.member_list import MemberList
from kvstore.replication.leaderless.messages import Message as LeaderlessMessage
from kvstore.replication.multileader.messages import Message as MultileaderMessage
from kvstore.replication.raft.messages import Message as RaftMessage
from kvstore.storage.engine import DiskBatch

NODE_LEVEL = ReplicaSetId(0xFFFF_FFFF)
"""Stands in place of the replica set if a message is for the node itself."""


class DiskSeen(msgspec.Struct, frozen=True, gc=False):
    """The last known state of a peer's disk: it had everything up to `write_sequence`, written during `boot`."""

    incarnation: Incarnation
    boot: int
    write_sequence: int
    """REPLACED if the peer has run on another disk since."""


REPLACED = (1 << 63) - 1
"""A write sequence that no disk reaches."""


class DiskCondition(IntEnum):
    """How a node rates its own disk (`upkeep/disk_health.py`)."""

    GOOD = 0
    DOUBTFUL = 1
    """It is nearly full, or was a moment ago."""
    FULL = 2
    STALLED = 3
    """It completes no writes, or did not a moment ago."""


class Part(StrEnum):
    """What can make a node slow (`peers/rating.py`). A slow CPU delays the other two, so it comes first."""

    CPU = "CPU"
    DISK = "disk"
    LINKS = "links"


class Timings(msgspec.Struct, frozen=True, gc=False):
    """What a node has measured in the last seconds (`peers/timings.py`)."""

    disk_us: int = 0
    """An fsync; 0 if there was none."""
    cpu_us: int = 0
    """A fixed piece of work; 0 if it is not timed."""
    links_us: int = 0
    """The delay of its best link, beyond the usual round trip."""
    written_bytes: int = 0

    def of(self, part: Part) -> int:
        return self.disk_us if part is Part.DISK else self.cpu_us if part is Part.CPU else self.links_us


class NodeHeartbeat(msgspec.Struct, frozen=True, gc=False):
    """Sent to every peer at intervals: the sender's identity, and the receiver's as recorded by the sender."""

    incarnation: Incarnation
    boot: int
    """Drawn at each start of the process, so that a restart is detected even if no heartbeat was missed."""
    wall: Millis
    formed: bool
    """Whether the sender has recorded the first members of its cluster (`peers/identity.py`)."""
    recorded: Incarnation
    """The receiver's incarnation on the sender's disk; 0 if it has none."""
    write_sequence: int = 0
    """The number of batches that the sender's disk has written (`storage/disk_history.py`)."""
    starts: list[tuple[int, int]] = []
    """The boot and the first write sequence of the sender's latest starts."""
    seen: DiskSeen | None = None
    """Last state of the receiver's disk that the sender knows; None if it knows none."""
    extra: bool = False
    """Whether this was sent between two heartbeats, because the sender's write sequence had advanced."""
    newest_level: int = FIRST_LEVEL
    """The newest version of the data formats that the sender reads (`core/format_levels.py`)."""
    holds_level: bool = False
    """Whether the format level of the cluster is held back at the sender."""
    members_epoch: int = 0
    """The epoch of the sender's member list; 0 if it has none."""
    member_list: MemberList | None = None
    """That list, if the receiver may lack it (`members/member_tracker.py`)."""
    has_recovered: bool = False
    """Whether a replica on the sender's disk has recovered, or never had to."""
    timeline: TimelineId = TimelineId(0)
    """The id of the history of the sender's cluster, which a disaster recovery changes; 0 if it is not known."""
    disk_condition: DiskCondition = DiskCondition.GOOD
    monotonic: int = 0
    """The sender's monotonic clock, on which forwarded writes expire."""
    echo: int = 0
    """The receiver's monotonic clock as the sender knows it (`peers/round_trip.py`); 0 if it does not."""
    leader_zone: str = ""
    """The sender's `raft.leader_zone`."""
    pause_ms: int = 0
    """How much later than usual the next heartbeat comes (`members/heartbeat_pauses.py`)."""
    down: list[NodeId] = []
    """The peers that are down for the sender; empty in an extra heartbeat."""
    busy_replica_sets: list[ReplicaSetId] = []
    """The sender's replicas at which the receiver's writes wait for the CPU; empty in an extra heartbeat."""
    timings: Timings | None = None
    """None in an extra heartbeat, and if the sender's release has no rating (`peers/rating.py`)."""
    is_avoided: bool = False
    """Whether the sender is so slow that others should serve in its place."""
    shortest_round_trip_ms: int = 0
    """The shortest one to the receiver that the sender remembers; 0 if it has none."""
    hold_left_ms: int = 0
    """The healthy time after which the sender's hold of the format level ends; 0 if it has no end."""
    needed_level: int = 0
    """The format level to which the sender lets the cluster rise despite holds (`members/level_raise.py`)."""
    lacks_feeds: bool = False
    """Whether the sender lacks past writes that another replica has, so that others should lead in its place."""
    is_disk_full: bool = False
    """`disk_condition` does not show that if the disk has also stalled, as it does when its reserve is used up."""
    running_time: Millis = Millis(0)
    """The time of leader mode, if it is far ahead of the sender's wall clock (`clocks/running_time.py`); else 0."""
    correction_ms: int = 0
    """How far the time that the sender uses is behind `wall`."""
    disputes_jump: bool = False
    """Whether a caller has disputed the jump of the clock that the sender holds (`clocks/held_jump.py`)."""


class Forward(msgspec.Struct, frozen=True, gc=False):
    """A client request, forwarded to the presumed leader or to the node that the request names."""

    id: int
    deadline_ms: int
    request: Request
    expires_at: int = 0
    """For a change of the cluster: the time on the receiver's monotonic clock from which this copy counts as lost."""
    wall: int = 0
    """For a data request: the time that the sender uses (`peers/jump_evidence.py`)."""


class RepeatedForward(msgspec.Struct, frozen=True, gc=False):
    """An admin request or a poll whose first copy or answer may be lost."""

    forward: Forward
    boot: int
    """The receiver's process that the first copy was sent to. No other one knows whether it was executed."""


class ForwardReply(msgspec.Struct, frozen=True, gc=False):
    """The answer to a `Forward`."""

    id: int
    answer: Answer


class Channel(IntEnum):
    """One of the connections to a peer. Messages keep their order only within a channel (`wire/channels.py`)."""

    MAIN = 0
    """Raft's entries and snapshots, and forwarded requests."""
    CONTROL = 1
    """Heartbeats and votes."""
    LEADERLESS = 2
    MULTILEADER = 3


class Ping(msgspec.Struct, frozen=True, gc=False):
    """Follows the earlier messages of a channel. Its reply follows the responses to them (`peers/pings.py`)."""

    channel: Channel
    sent_at: Millis
    is_reply: bool = False


PeerMessage = (
    RaftMessage
    | LeaderlessMessage
    | MultileaderMessage
    | NodeHeartbeat
    | Ping
    | Forward
    | RepeatedForward
    | ForwardReply
)
Addressed = tuple[ReplicaSetId, PeerMessage]


class TimePassed(msgspec.Struct, frozen=True, gc=False):
    """Time passed; nothing else happened."""


class FrameArrived(msgspec.Struct, frozen=True, gc=False):
    """Messages of one peer, in the order in which they were sent."""

    sender: NodeId
    incarnation: Incarnation
    messages: Sequence[Addressed]
    boot: int = 0
    """The sender's `boot`; 0 if unknown."""


class LinkLost(msgspec.Struct, frozen=True, gc=False):
    """The last connection from a peer closed: its process may be gone. If it still runs, its frames arrive again soon.

    `incarnation` is the one that the peer reported; None if unknown. When a connection of an earlier incarnation
    closes, or that of another process under a peer's name, it does not show the peer's state.
    """

    peer: NodeId
    incarnation: Incarnation | None = None


class OfflineLeaderConnected(msgspec.Struct, frozen=True, gc=False):
    """An offline leader connected: an embedded database that synchronizes a keyspace (`partitioning/nodes.py`)."""

    peer: NodeId


class OfflineLeaderMessages(msgspec.Struct, frozen=True, gc=False):
    """Messages of an offline leader."""

    peer: NodeId
    messages: Sequence[tuple[PartitionId, MultileaderMessage]]

    @property
    def sender(self) -> NodeId:
        return self.peer


class OfflineLeaderDisconnected(msgspec.Struct, frozen=True, gc=False):
    """The connection of an offline leader closed."""

    peer: NodeId


class HomeTimeReceived(msgspec.Struct, frozen=True, gc=False):
    """At an offline leader: the cluster of a keyspace has sent its time (`multileader/home_clock.py`)."""

    keyspace: str
    offset: int
    """That time minus this node's monotonic clock."""
    tolerance_ms: int


class PeerRefused(msgspec.Struct, frozen=True, gc=False):
    """The connection of a peer was refused, because its configuration does not match that of this node."""

    peer: NodeId
    why: str
    keyspace: str = ""
    """At an offline leader: the keyspace that the peer's cluster no longer synchronizes."""


class NameContested(msgspec.Struct, frozen=True, gc=False):
    """A peer has refused this node's connection for now, because another process with this node's name is up."""


class MemberListArrived(msgspec.Struct, frozen=True, gc=False):
    """A node answered with its member list. `sender` is None for the answer to a `JoinRequest`."""

    sender: NodeId | None
    member_list: MemberList


Sender = int | NodeId
"""The number of a client's connection, or the peer that has forwarded a request."""


class ClientRequest(msgspec.Struct, frozen=True, gc=False):
    """A client's request. The answer goes to `request_id`; the client waits until `deadline` (monotonic clock)."""

    request_id: int
    request: Request
    deadline: Millis
    sender: Sender = 0


class Persisted(msgspec.Struct, frozen=True, gc=False):
    """The batch with this ticket and all earlier batches are on disk."""

    ticket: int
    duration_ms: float = 0.0


class RowsWritten(msgspec.Struct, frozen=True, gc=False):
    """The `rows` with this ticket and all earlier rows are on disk."""

    ticket: int


class Stopping(msgspec.Struct, frozen=True, gc=False):
    """The process is about to end: transfer leaderships and refuse new requests."""


class RequestsAbandoned(msgspec.Struct, frozen=True, gc=False):
    """The connection of these waiting requests has closed."""

    request_ids: tuple[int, ...]


class CpuMeasured(msgspec.Struct, frozen=True, gc=False):
    """The mean number of cores that the process used since the previous such event, and of idle ones beside it."""

    duration_ms: int
    used_cores: float
    idle_cores: float


class CpuTimed(msgspec.Struct, frozen=True, gc=False):
    """How long a fixed piece of work takes, and for which share of the time the node ran or waited for a core."""

    work_us: float
    busy_share: float


ConnectionEvent = (
    LinkLost
    | OfflineLeaderConnected
    | OfflineLeaderMessages
    | OfflineLeaderDisconnected
    | HomeTimeReceived
    | PeerRefused
    | NameContested
    | MemberListArrived
)
Event = (
    TimePassed
    | CpuMeasured
    | CpuTimed
    | FrameArrived
    | ConnectionEvent
    | ClientRequest
    | Persisted
    | RowsWritten
    | Stopping
    | RequestsAbandoned
)


class ClusterFormation(msgspec.Struct, frozen=True):
    """The incarnations of the founding members. The manifest must have them before the node continues."""

    members: dict[str, int]
    member_list: MemberList | None = None


class LostKey(msgspec.Struct, frozen=True, gc=False):
    """The state of a key after committed writes that the cluster has lost."""

    key: bytes
    value: bytes | None
    """None if it was deleted."""
    expires: int
    """Milliseconds since 1970; 0: never."""


class SetAside(msgspec.Struct, frozen=True):
    """A file that saves lost keys for the operator (`upkeep/lost_writes.py`)."""

    path: str
    """Relative to the data directory."""
    keyspace: str
    """Where an import puts the keys; empty if the operator has to choose."""
    keys: Iterable[LostKey]
    """They may come from the disk one by one, and can be read only once, before the next step."""


class Effects(msgspec.Struct, eq=False):
    """Everything that one step requests, carried out by `node/environment.py` in a fixed order."""

    founding: ClusterFormation | None = None
    level: int = FIRST_LEVEL
    """The manifest must have this format level, or a later one, before any other effect is carried out."""
    set_aside: tuple[SetAside, ...] = ()
    """These files must be on disk before any of the following effects is carried out."""
    send: dict[NodeId, list[Addressed]] = {}
    batch: DiskBatch | None = None
    ticket: int = 0
    rows: DiskBatch | None = None
    rows_ticket: int = 0
    replies: list[tuple[int, Answer]] = []
    wake_at: Millis | None = None
    ring_changed: bool = False
    failure: str | None = None
    """Why the node cannot continue: its own data is damaged, and peers cannot repair it. The process ends with this
    text.
    """
    removal: str | None = None
    """The message with which the node ends, because it is no member any more. Only `founding` is carried out."""
    rollback_proof: str | None = None
    """Proof by a peer that this node's disk is older than it was. No other effect of this step may be carried out."""
