"""Collects the effects that the replicas of a node request during one step: one batch, and one frame per peer.

`PendingWrites` has the disk writes that are in progress, and the messages that wait for them. A message that depends on
a batch leaves when that batch is on disk, and not before. A message of a step without a batch still waits for the
batches of all earlier steps.
"""

from collections import deque
from typing import NamedTuple

from kvstore.core.dropped_values import DroppedValue
from kvstore.core.ids import GroupId, Instant, NodeId
from kvstore.core.log_entries import LogPosition
from kvstore.node.effects import Addressed, Effects, PeerMessage
from kvstore.node.requests import Answer
from kvstore.storage.engine import Batch


class StepOutput:
    """Collects effects and decides nothing. `Node.step` creates it, and returns its `Effects` in the end."""

    __slots__ = (
        "_rows",
        "batch",
        "damaged",
        "effects",
        "flushing",
        "log_ends",
        "lost",
        "messages_after_fsync",
        "now",
        "refusals",
        "replies_after_fsync",
        "snapshot_groups",
    )

    def __init__(self, now: Instant) -> None:
        self.now = now
        self.effects = Effects()
        # Admission control keeps clients from filling the disk; writes that peers wait for must always pass.
        self.batch = Batch(urgent=True)
        self.messages_after_fsync: dict[NodeId, list[Addressed]] = {}
        self.log_ends: dict[GroupId, LogPosition] = {}
        """The log position that each group gets as persisted when this step's batch is on disk."""
        self.snapshot_groups: list[GroupId] = []
        """Groups that change snapshots with this batch and are notified when it is on disk."""
        self._rows: Batch | None = None
        self.flushing: list[GroupId] = []
        """Groups that have a flush slice among the rows and are notified when these are on disk."""
        self.damaged: list[tuple[GroupId, str]] = []
        """Groups that found a damaged row, and its description."""
        self.lost: list[tuple[GroupId, DroppedValue]] = []
        """Values that conflicts dropped, for the ledger."""
        self.refusals: list[tuple[int, Answer]] = []
        """Answers to requests that were not admitted."""
        self.replies_after_fsync: list[tuple[int, Answer]] = []

    @property
    def rows(self) -> Batch:
        """Rows that are in the log already: applied values, and deletions of outdated rows."""
        if self._rows is None:
            self._rows = Batch(urgent=True)
        return self._rows

    @property
    def pending_rows(self) -> Batch | None:
        """The rows to write; None if there are none and no group waits for a notification."""
        return self._rows if self._rows or self.flushing else None

    def write(self, rows: Batch, flushing: list[GroupId]) -> None:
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


class PendingBatch(NamedTuple):
    """A batch that is being written to disk."""

    number: int
    log_ends: dict[GroupId, LogPosition]
    snapshot_groups: list[GroupId]
    messages: Outboxes
    replies: list[tuple[int, Answer]]


class PendingRows(NamedTuple):
    """Rows that are being written to disk, and the groups that flush with them."""

    number: int
    flushing: list[GroupId]


class CompletedWrites(NamedTuple):
    """What is on disk now: the log of each group up to a position, and the snapshots of these groups. `replies` waited
    for it.
    """

    log_ends: dict[GroupId, LogPosition]
    snapshot_groups: list[GroupId]
    replies: list[tuple[int, Answer]]


class PendingWrites:
    """Pending writes in the order of their tickets. Batches and rows are numbered separately."""

    def __init__(self) -> None:
        self._batches: deque[PendingBatch] = deque()
        self._batch_number = 0
        self._rows: deque[PendingRows] = deque()
        self._rows_number = 0

    def __len__(self) -> int:
        """Number of batches that are being written."""
        return len(self._batches)

    def open(self, out: StepOutput) -> None:
        """Move the disk writes of a step into its effects, and keep the messages that depend on them."""
        effects, rows = out.effects, out.pending_rows
        if rows is not None:
            self._rows_number += 1
            effects.rows, effects.rows_ticket = rows, self._rows_number
            self._rows.append(PendingRows(self._rows_number, out.flushing))
        if out.batch.operations or out.snapshot_groups:
            self._batch_number += 1
            effects.batch, effects.ticket = out.batch, self._batch_number
            self._batches.append(
                PendingBatch(
                    self._batch_number,
                    out.log_ends,
                    out.snapshot_groups,
                    out.messages_after_fsync,
                    out.replies_after_fsync,
                )
            )
        elif out.messages_after_fsync:
            _add(self._batches[-1].messages if self._batches else effects.send, out.messages_after_fsync)

    def on_persisted(self, number: int, send: Outboxes) -> CompletedWrites:
        """Complete the batches up to this number, and add the messages that waited for them to `send`."""
        done = CompletedWrites({}, [], [])
        while self._batches and self._batches[0].number <= number:
            ticket = self._batches.popleft()
            _add(send, ticket.messages)
            done.log_ends.update(ticket.log_ends)
            done.snapshot_groups.extend(ticket.snapshot_groups)
            done.replies.extend(ticket.replies)
        return done

    def on_rows_written(self, number: int) -> list[GroupId]:
        """Complete the rows up to this number. Return the groups that flushed with them."""
        groups: list[GroupId] = []
        while self._rows and self._rows[0].number <= number:
            groups += self._rows.popleft().flushing
        return groups


def _add(outboxes: Outboxes, added: Outboxes) -> None:
    for peer, messages in added.items():
        outboxes.setdefault(peer, []).extend(messages)
