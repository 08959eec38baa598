"""Disk writes that are in progress, and the messages that wait for them.

A message that depends on a batch leaves when that batch is on disk, and not before. A message of a step without a batch
still waits for the batches of all earlier steps.
"""

from collections import deque
from typing import NamedTuple

from kvstore.core.ids import GroupId, NodeId
from kvstore.core.log_entries import LogPosition
from kvstore.node.effects import Addressed
from kvstore.node.requests import Answer
from kvstore.node.step_output import StepOutput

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
