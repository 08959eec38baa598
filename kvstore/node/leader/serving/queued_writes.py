"""Writes at the leader that are in no log entry yet, and the queue of those that wait for locks.

`LeaderPartition` creates a `QueuedWrite` for each request, with its batch of commands both encoded (`data`) and
decoded. Later transactions cannot lock the keys of a waiting write (`transactions/locks.py`).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from kvstore.core.errors import OutcomeUnknown
from kvstore.data_model.log_entries import PartitionRun
from kvstore.node.leader.serving.admission import Admission
from kvstore.node.leader.serving.spanning import refusal_of_locked
from kvstore.node.step.output import StepOutput
from kvstore.transactions.messages import LogBatch, keys_written

if TYPE_CHECKING:
    from kvstore.node.leader.serving.partition import LeaderPartition
    from kvstore.node.leader.transactions.one_phase_commit import OnePhaseCommit


ON_PROPOSAL: Final = -1
"""In place of `acks`: the write is answered as soon as it is in an entry, with only that entry's last timestamp."""


class QueuedWrite(msgspec.Struct, frozen=True):
    """A write that will go into the next log entry."""

    partition: "LeaderPartition"
    request_id: int
    data: bytes
    batch: LogBatch
    timestamps: int
    """Number of timestamps that the batch takes."""
    acks: int
    commit: "OnePhaseCommit | None" = None
    """The transaction of which this is one branch."""
    partition_runs: tuple[PartitionRun, ...] = ()
    """The partitions of a batch that spans several (`spanning.py`)."""
    is_divisible: bool = False
    """Whether its client sends the free keys again if it is refused because others are locked."""
    caller_wall: int = 0
    """As in `WriteRequest`."""

    def concerns(self, partition: "LeaderPartition") -> bool:
        """Return whether it has commands for a partition."""
        return (
            any(each == partition.id for each, _ in self.partition_runs)
            if self.partition_runs
            else self.partition is partition
        )


def refuse(out: StepOutput, writes: list[QueuedWrite]) -> None:
    """Answer writes that are in no log and never will be, because this node does not lead."""
    for write in writes:
        write.partition.fail(out, [write.request_id], write.partition.not_leader())


class BlockedWrites:
    """The writes of one partition that wait until transactions release their keys, in the order of their arrival.

    Each reserves its keys (`transactions/locks.py`). A reservation ends with `end_reservations` after its write has
    left.
    """

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self._writes: list[QueuedWrite] = []
        self._divided: list[int] = []
        """Ids of the requests that the last heartbeat refused. Their keys stay reserved while clients resend them."""

    def __bool__(self) -> bool:
        return bool(self._writes)

    @property
    def is_idle(self) -> bool:
        """Whether no write waits, and none keeps a reservation."""
        return not (self._writes or self._divided)

    def add(self, write: QueuedWrite) -> None:
        self._writes.append(write)
        self._admission.locks.reserve(write.request_id, keys_written(write.batch))

    def replace_earlier_copy(self, out: StepOutput, write: QueuedWrite) -> None:
        """Give the write that was just added the position of its earlier copy.

        A client repeats a write that waits, and the copies would fill the node's queue.
        """
        writes = self._writes
        position = next((position for position, each in enumerate(writes) if each.data == write.data), len(writes))
        if position < len(writes) - 1:
            error = OutcomeUnknown("a repetition of the write waits in its place")
            write.partition.fail(out, [writes[position].request_id], error)
            writes[position] = writes.pop()

    def take_free(self) -> list[QueuedWrite]:
        """Remove the writes that need wait no longer, and return them."""
        held = self._writes
        self._writes = []
        free: list[QueuedWrite] = []
        for write in held:
            if write.partition.must_wait(write.batch):
                self.add(write)  # it has no reservation yet if only a prepared transaction had its keys
            else:
                free.append(write)
        if free:
            self.end_reservations()
        return free

    def take_all(self) -> list[QueuedWrite]:
        """Remove all writes, which the caller answers."""
        writes = self._writes
        self._writes = []
        self._divided = []
        self.end_reservations()
        return writes

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> None:
        """Drop the writes whose clients have given up.

        Refuse the divisible ones of which only some keys were released, so that the free keys wait no longer.
        """
        held = [write for write in self._writes if is_open(write.request_id)]
        self._writes = []
        self._divided = []
        for write in held:
            are_locked = write.partition.are_locked(keys_written(write.batch)) if write.is_divisible else []
            if any(are_locked) and not all(are_locked):
                write.partition.fail(out, [write.request_id], refusal_of_locked(are_locked))
                self._divided.append(write.request_id)
            else:
                self._writes.append(write)

    def end_reservations(self) -> bool:
        """End the reservations of writes that wait no longer. Return whether there were any."""
        return self._admission.locks.keep_reservations(self._divided + [write.request_id for write in self._writes])
