"""The disk writes that are in progress, and the messages and answers that wait for them.

This module keeps the rule on which durability rests: a message that depends on a write leaves when that write is on
disk, and not before. Such a message from a step without a batch still waits for the batches of all earlier steps.

`DiskWrites` calls `add_step` at the end of a step, and the `on_...` methods when the disk reports a write.
A write is known by its number, the ticket. Messages wait for batches, which have log entries and votes. They do not
wait for the rows of flushes, whose content is in the log already (`node/disk_writes.py`).
"""

from collections import deque

import msgspec

from kvstore.core.ids import NodeId, RaftGroupId, ReplicaSetId
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.step.effects import Addressed, Effects
from kvstore.node.step.output import OnWritten, StepOutput
from kvstore.node.step.requests import Answer
from kvstore.storage.engine import RowChange

Outboxes = dict[NodeId, list[Addressed]]


class PendingBatch(msgspec.Struct, frozen=True):
    """A batch that is being written to disk."""

    number: int
    log_ends: dict[ReplicaSetId, LogPosition]
    snapshot_groups: list[RaftGroupId]
    messages: Outboxes
    replies: list[tuple[int, Answer]]
    operations: list[RowChange]


class PendingSlice(msgspec.Struct, frozen=True):
    """Rows that are being written to disk, and the replicas that flush with them."""

    number: int
    flushing: list[ReplicaSetId]
    operations: list[RowChange]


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

    @property
    def next_rows(self) -> int:
        """The ticket that the rows of the present step will get."""
        return self._rows_number + 1

    @property
    def next_batch(self) -> int:
        """The ticket that the batch of the present step will get."""
        return self._batch_number + 1

    def is_persisted(self, ticket: int) -> bool:
        return ticket < (self.oldest_batch or self.next_batch)

    def are_rows_written(self, ticket: int) -> bool:
        return ticket < (self.oldest_rows or self.next_rows)

    def add_step(self, out: StepOutput) -> None:
        """Move the disk writes of a step into its effects, and keep the messages that depend on them."""
        effects = out.effects
        rows = out.pending_rows
        if rows is not None and (rows.operations or out.flushing):
            self._rows_number += 1
            effects.rows = rows
            effects.rows_ticket = self._rows_number
            self._rows.append(PendingSlice(self._rows_number, out.flushing, rows.operations))

        if out.batch.operations or out.snapshot_groups:
            self._batch_number += 1
            effects.batch = out.batch
            effects.ticket = self._batch_number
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
    ) -> tuple[dict[ReplicaSetId, LogPosition], list[RaftGroupId]]:
        """Complete the batches up to this ticket, and add the messages and replies that waited for them to `effects`.

        Return up to where the log of each replica set is on disk now, and the groups whose snapshots are.
        """
        log_ends: dict[ReplicaSetId, LogPosition] = {}
        snapshot_groups: list[RaftGroupId] = []
        while self.batches and self.batches[0].number <= number:
            done = self.batches.popleft()
            on_written(done.operations)
            if done.messages:
                _add(effects.send, done.messages)
            effects.replies += done.replies
            log_ends |= done.log_ends
            snapshot_groups += done.snapshot_groups
        return log_ends, snapshot_groups

    def on_rows_written(self, number: int, on_written: OnWritten) -> list[ReplicaSetId]:
        """Complete the rows up to this ticket. Return the replicas that flushed with them."""
        replica_set_ids: list[ReplicaSetId] = []
        while self._rows and self._rows[0].number <= number:
            done = self._rows.popleft()
            on_written(done.operations)
            replica_set_ids += done.flushing
        return replica_set_ids

    def reply_when_persisted(self, out: StepOutput, request_id: int, answer: Answer) -> None:
        """Answer a request when everything that has been written so far is on disk."""
        if out.batch.operations:
            out.reply_after_fsync(request_id, answer)
        elif self.batches:
            self.batches[-1].replies.append((request_id, answer))
        else:
            out.reply(request_id, answer)

    def unfinished(self) -> list[list[RowChange]]:
        """Return the writes that were not completed yet. Readers of the engine may see them already."""
        return [each.operations for each in self.batches] + [each.operations for each in self._rows]


def _add(outboxes: Outboxes, added: Outboxes) -> None:
    for peer, messages in added.items():
        outboxes.setdefault(peer, []).extend(messages)
