"""Collects what the components of a node want done during one step: disk writes, messages and answers.

`Node.step` passes one `StepOutput`, always called `out`, to all of them. So the replicas share one batch, with one
fsync, and one frame for each peer. What is added with `..._after_fsync` is held back until the batch is on disk
(`pending_writes.py`).
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Literal

import msgspec

from kvstore.core.ids import Index, Instant, Millis, NodeId, PartitionId, RaftGroupId, ReplicaSetId
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.step.effects import Addressed, Effects, LostKey, PeerMessage
from kvstore.node.step.requests import Answer
from kvstore.replication.dropped_values import DroppedValue
from kvstore.storage.engine import DiskBatch, RowChange


class LostSuffix(msgspec.Struct, frozen=True):
    """The keys of committed entries that the leader's log lacks (`replication/raft/contradiction.py`)."""

    replica_set_id: ReplicaSetId
    end: LogPosition
    keys: dict[PartitionId, Iterable[LostKey]]
    """By partition."""
    extent: Literal["written", "all", "none"]
    """The keys that the lost entries wrote; all keys, if these entries are unknown; or none, of a damaged state."""


class StepOutput(msgspec.Struct, eq=False):
    """Collects effects and decides nothing. `Node.step` creates it, and returns its `Effects` in the end."""

    now: Instant
    batch: DiskBatch = msgspec.field(default_factory=partial(DiskBatch, urgent=True))
    """The log entries and votes. Peers wait for them, so even a full disk takes them; clients are refused earlier."""
    effects: Effects = msgspec.field(default_factory=Effects)
    messages_after_fsync: dict[NodeId, list[Addressed]] = {}
    log_ends: dict[ReplicaSetId, LogPosition] = {}
    """The log position that each replica gets as persisted when this step's batch is on disk."""
    log_cuts: tuple[tuple[ReplicaSetId, Index], ...] = ()
    """See `cut_log`."""
    snapshot_groups: list[RaftGroupId] = []
    """Groups that change snapshots with this batch and are notified when it is on disk."""
    pending_rows: DiskBatch | None = None
    """`rows`; None if they were not used."""
    flushing: list[ReplicaSetId] = []
    """Replicas that have a flush slice among the rows and are notified when these are on disk."""
    damaged: list[tuple[ReplicaSetId, str]] = []
    """Replicas that found a damaged row, and its description."""
    lost: list[tuple[PartitionId, DroppedValue]] = []
    """Values that conflicts dropped, for the ledger."""
    lost_suffixes: tuple[LostSuffix, ...] = ()
    refusals: list[tuple[int, Answer]] = []
    """Answers to requests that were not admitted."""
    replies_after_fsync: list[tuple[int, Answer]] = []
    late_reads: list[tuple[int, int]] = []
    """The request id and the wait in milliseconds of each read that busy replicas have confirmed late."""
    probes_disk: bool = False
    """Whether an idle disk gets a batch in any case, so that it is timed (`peers/rating.py`)."""
    read_effort: int = 0
    """What the reads of this step have cost, in bytes (`leader/serving/reads.py`)."""
    replicated_bytes: int = 0
    """The size of the writes of other nodes that this step has handled (`node/replication_backlog.py`)."""
    has_merged: bool = False
    """Whether a multileader partition has continued the merge of a fetched state in this step."""
    extension_ms: int = 0
    """The extension of the timeouts that this step checks (`peers/timeout_extension.py`)."""
    proposed_rows: int = 0
    """The work of applying the entries that this step has proposed (`leader/group/apply_budget.py`)."""
    leader_ahead_ms: int = 0
    """How far the time of leader mode is ahead of `now`, after a clock was wrong (`clocks/running_time.py`)."""

    @property
    def leader_wall(self) -> Millis:
        """The time by which partitions in leader mode stamp writes and expire values."""
        return Millis(self.now.wall + self.leader_ahead_ms)

    @property
    def rows(self) -> DiskBatch:
        """Rows that are in the log already: applied values, and deletions of outdated rows."""
        if self.pending_rows is None:
            self.pending_rows = DiskBatch(urgent=True)
        return self.pending_rows

    def write(self, rows: DiskBatch, flushing: list[ReplicaSetId]) -> None:
        """Write these rows, then notify these replicas."""
        self.rows.extend(rows)
        self.flushing += flushing

    def cut_log(self, replica_set_id: ReplicaSetId, upto: Index) -> None:
        """Have the entries up to an index deleted. The batch must store that the log begins after them."""
        self.log_cuts += ((replica_set_id, upto),)

    def send(self, replica_set_id: ReplicaSetId, peer: NodeId, message: PeerMessage) -> None:
        """Send a message, which may leave at once."""
        outbox = self.effects.send.get(peer)
        if outbox is None:
            self.effects.send[peer] = outbox = []
        outbox.append((replica_set_id, message))

    def send_after_fsync(self, replica_set_id: ReplicaSetId, peer: NodeId, message: PeerMessage) -> None:
        """Send a message after everything is on disk that has been written so far."""
        outbox = self.messages_after_fsync.get(peer)
        if outbox is None:
            self.messages_after_fsync[peer] = outbox = []
        outbox.append((replica_set_id, message))

    def reply(self, request_id: int, answer: Answer) -> None:
        self.effects.replies.append((request_id, answer))

    def reply_after_fsync(self, request_id: int, answer: Answer) -> None:
        """Answer a request when this step's batch is on disk."""
        self.replies_after_fsync.append((request_id, answer))


OnWritten = Callable[[list[RowChange]], None]
"""Gets each completed write, which readers of the engine see from then on."""
