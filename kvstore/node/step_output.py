"""Collects the effects that the replicas of a node request during one step: one batch, and one frame per peer.

`PendingWrites` has the disk writes that are in progress, and the messages that wait for them. A message that depends on
a batch leaves when that batch is on disk, and not before. A message of a step without a batch still waits for the
batches of all earlier steps.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Literal

import msgspec

from kvstore.core.dropped_values import DroppedValue
from kvstore.core.ids import GroupId, Instant, NodeId
from kvstore.core.log_entries import LogPosition
from kvstore.node.effects import Addressed, Effects, LostKey, PeerMessage
from kvstore.node.requests.messages import Answer
from kvstore.storage.engine import DiskBatch, Operation


class LostBranch(msgspec.Struct, frozen=True):
    """What is left of a log that the leader has contradicted (`replication/raft/contradiction.py`)."""

    group: GroupId
    end: LogPosition
    keys: dict[GroupId, Iterable[LostKey]]
    """By partition."""
    extent: Literal["written", "all", "none"]
    """The keys that the lost entries wrote; all keys, if these entries are unknown; or none, of a damaged state."""


class StepOutput(msgspec.Struct, eq=False):
    """Collects effects and decides nothing. `Node.step` creates it, and returns its `Effects` in the end."""

    now: Instant
    batch: DiskBatch = msgspec.field(default_factory=partial(DiskBatch, urgent=True))
    """Admission control keeps clients from filling the disk; writes that peers wait for must always pass."""
    effects: Effects = msgspec.field(default_factory=Effects)
    messages_after_fsync: dict[NodeId, list[Addressed]] = {}
    log_ends: dict[GroupId, LogPosition] = {}
    """The log position that each group gets as persisted when this step's batch is on disk."""
    snapshot_groups: list[GroupId] = []
    """Groups that change snapshots with this batch and are notified when it is on disk."""
    pending_rows: DiskBatch | None = None
    """`rows`; None if they were not used."""
    flushing: list[GroupId] = []
    """Groups that have a flush slice among the rows and are notified when these are on disk."""
    damaged: list[tuple[GroupId, str]] = []
    """Groups that found a damaged row, and its description."""
    lost: list[tuple[GroupId, DroppedValue]] = []
    """Values that conflicts dropped, for the ledger."""
    lost_branches: tuple[LostBranch, ...] = ()
    refusals: list[tuple[int, Answer]] = []
    """Answers to requests that were not admitted."""
    replies_after_fsync: list[tuple[int, Answer]] = []
    read_effort: int = 0
    """What the reads of this step have cost, in bytes (`leader/serving/reads.py`)."""
    commit_bytes: int = 0
    """The size of the commits of other leaders that this step has handled (`multileader/commit_backlog.py`)."""
    has_merged: bool = False
    """Whether a multileader partition has continued the merge of a fetched state in this step."""

    @property
    def rows(self) -> DiskBatch:
        """Rows that are in the log already: applied values, and deletions of outdated rows."""
        if self.pending_rows is None:
            self.pending_rows = DiskBatch(urgent=True)
        return self.pending_rows

    def write(self, rows: DiskBatch, flushing: list[GroupId]) -> None:
        """Write these rows, then notify these groups."""
        self.rows.extend(rows)
        self.flushing += flushing

    def send(self, group: GroupId, peer: NodeId, message: PeerMessage) -> None:
        """Send a message, which may leave at once."""
        outbox = self.effects.send.get(peer)
        if outbox is None:
            self.effects.send[peer] = outbox = []
        outbox.append((group, message))

    def send_after_fsync(self, group: GroupId, peer: NodeId, message: PeerMessage) -> None:
        """Send a message after everything is on disk that has been written so far."""
        outbox = self.messages_after_fsync.get(peer)
        if outbox is None:
            self.messages_after_fsync[peer] = outbox = []
        outbox.append((group, message))

    def reply(self, handle: int, answer: Answer) -> None:
        self.effects.replies.append((handle, answer))

    def reply_after_fsync(self, handle: int, answer: Answer) -> None:
        """Answer a request when this step's batch is on disk."""
        self.replies_after_fsync.append((handle, answer))


Outboxes = dict[NodeId, list[Addressed]]


class PendingBatch(msgspec.Struct, frozen=True):
    """A batch that is being written to disk."""

    number: int
    log_ends: dict[GroupId, LogPosition]
    snapshot_groups: list[GroupId]
    messages: Outboxes
    replies: list[tuple[int, Answer]]
    operations: list[Operation]


class PendingSlice(msgspec.Struct, frozen=True):
    """Rows that are being written to disk, and the groups that flush with them."""

    number: int
    flushing: list[GroupId]
    operations: list[Operation]


OnWritten = Callable[[list[Operation]], None]
"""Gets each completed write, which readers of the engine see from then on."""


class PendingWrites:
    """Pending writes in the order of their tickets. Batches and rows are numbered separately."""

    def __init__(self) -> None:
        self.batches: deque[PendingBatch] = deque()
        """Those that are being written."""
        self._batch_number = 0
        self._rows: deque[PendingSlice] = deque()
        self._rows_number = 0

    @property
    def oldest_batch(self) -> int | None:
        """The ticket of the first batch that is not on disk yet."""
        return self.batches[0].number if self.batches else None

    @property
    def oldest_rows(self) -> int | None:
        """The ticket of the first rows that are not on disk yet."""
        return self._rows[0].number if self._rows else None

    def open(self, out: StepOutput) -> None:
        """Move the disk writes of a step into its effects, and keep the messages that depend on them."""
        effects, rows = out.effects, out.pending_rows
        if rows is not None and (rows.operations or out.flushing):
            self._rows_number += 1
            effects.rows, effects.rows_ticket = rows, self._rows_number
            self._rows.append(PendingSlice(self._rows_number, out.flushing, rows.operations))
        if out.batch.operations or out.snapshot_groups:
            self._batch_number += 1
            effects.batch, effects.ticket = out.batch, self._batch_number
            self.batches.append(
                PendingBatch(
                    self._batch_number,
                    out.log_ends,
                    out.snapshot_groups,
                    out.messages_after_fsync,
                    out.replies_after_fsync,
                    out.batch.operations,
                )
            )
        elif out.messages_after_fsync:
            _add(self.batches[-1].messages if self.batches else effects.send, out.messages_after_fsync)

    def on_persisted(
        self, number: int, effects: Effects, on_written: OnWritten
    ) -> tuple[dict[GroupId, LogPosition], list[GroupId]]:
        """Complete the batches up to this number, and add the messages and replies that waited for them to `effects`.

        Return up to where the log of each group is on disk now, and the groups whose snapshots are.
        """
        log_ends: dict[GroupId, LogPosition] = {}
        snapshot_groups: list[GroupId] = []
        while self.batches and self.batches[0].number <= number:
            done = self.batches.popleft()
            on_written(done.operations)
            if done.messages:
                _add(effects.send, done.messages)
            effects.replies += done.replies
            log_ends |= done.log_ends
            snapshot_groups += done.snapshot_groups
        return log_ends, snapshot_groups

    def on_rows_written(self, number: int, on_written: OnWritten) -> list[GroupId]:
        """Complete the rows up to this number. Return the groups that flushed with them."""
        groups: list[GroupId] = []
        while self._rows and self._rows[0].number <= number:
            done = self._rows.popleft()
            on_written(done.operations)
            groups += done.flushing
        return groups

    def reply_when_persisted(self, out: StepOutput, handle: int, answer: Answer) -> None:
        """Answer a request when everything that has been written so far is on disk."""
        if out.batch.operations:
            out.reply_after_fsync(handle, answer)
        elif self.batches:
            self.batches[-1].replies.append((handle, answer))
        else:
            out.reply(handle, answer)

    def unfinished(self) -> list[list[Operation]]:
        """Return the writes that were not completed yet. Readers of the engine may see them already."""
        return [each.operations for each in self.batches] + [each.operations for each in self._rows]


def _add(outboxes: Outboxes, added: Outboxes) -> None:
    for peer, messages in added.items():
        outboxes.setdefault(peer, []).extend(messages)
