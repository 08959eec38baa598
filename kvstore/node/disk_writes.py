"""Hands the writes of a step to the disk, and tells the replicas when the disk has completed them.

A step has up to two writes. Its *batch* has log entries and votes, and messages may wait for it. The other write has
the rows of a flush, whose content is in the log already, and deletions of outdated rows. No message waits for those.
Each write gets a number, its *ticket*, which comes back in the event `Persisted` or `RowsWritten`. A notified replica
is fetched with `touch`, so that the node calls its `finish` at the end of the step. The `snapshot_groups` of a batch
are the groups whose snapshots it changes.

Peers remember how many batches this disk has written, its write sequence. With that they can prove later that it was
restored from an older copy (`kvstore/storage/disk_history.py`).
"""

from collections.abc import Iterable
from itertools import chain, islice
from typing import Final

from kvstore.core.ids import NodeId, PartitionId, ReplicaSetId
from kvstore.node.members.write_sequence_reports import WriteSequenceReports
from kvstore.node.peers.liveness import Liveness
from kvstore.node.peers.timings import TimingMeter
from kvstore.node.raft.group import RaftGroup
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.effects import Persisted
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.storage.peer_disks import PeerDisks
from kvstore.node.upkeep.disk_space import DiskSpace
from kvstore.node.upkeep.flush_scheduler import FlushScheduler
from kvstore.replication.raft.messages import VoteReply
from kvstore.storage.disk_history import DiskHistory

SUBSTITUTE_WITNESSES: Final = 2


class DiskWrites:
    """Every batch also records how far this disk and those of the peers are written, to detect rollbacks."""

    def __init__(
        self,
        *,
        replicas: Replicas,
        open_requests: OpenRequests,
        pending_writes: PendingWrites,
        disk_history: DiskHistory,
        peer_disks: PeerDisks,
        write_sequence_reports: WriteSequenceReports,
        liveness: Liveness,
        disk_space: DiskSpace,
        flush_scheduler: FlushScheduler,
        meter: TimingMeter,
    ) -> None:
        self._replicas = replicas
        self._open_requests = open_requests
        self._pending_writes = pending_writes
        self._disk_history = disk_history
        self._peer_disks = peer_disks
        self._write_sequence_reports = write_sequence_reports
        self._liveness = liveness
        self._disk_space = disk_space
        self._flush_scheduler = flush_scheduler
        self._meter = meter

    def on_stopping(self, out: StepOutput) -> None:
        """Store what otherwise waits for a later batch."""
        self._peer_disks.save(out.batch, out.now.monotonic, at_once=True)
        self.record_commits(out, at_once=True)

    def record_commits(self, out: StepOutput, *, at_once: bool) -> None:
        """Add the commit positions to the step's batch (`raft/commit_record.py`)."""
        replicas = self._replicas
        if replicas.ring is not None:  # otherwise the row would lose the positions of the groups that are still closed
            replicas.commit_record.save(out, replicas.raft_groups(), at_once=at_once)

    def submit(self, out: StepOutput) -> None:
        """Move the writes of a step into its effects, and hold back the messages that depend on them."""
        is_probe = out.probes_disk and not (self._pending_writes.batches or self._disk_space.is_full)
        if out.batch.operations or out.snapshot_groups or is_probe:
            self._disk_space.allocate_for(out.batch.size_bytes)  # entries of other nodes need space, too
            self._peer_disks.save(out.batch, out.now.monotonic, at_once=self._open_requests.stopping)
            self._disk_history.advance(out.batch)
            self._meter.on_batch(out.batch.size_bytes)
            self._pending_writes.add_step(out)
        elif out.messages_after_fsync or out.pending_rows is not None:
            self._pending_writes.add_step(out)

    def on_persisted(self, out: StepOutput, event: Persisted) -> None:
        self._meter.on_fsync(event.duration_ms)
        self._disk_history.on_persisted(event.ticket)
        log_ends, snapshot_groups = self._pending_writes.on_persisted(
            event.ticket, out.effects, self._replicas.snapshots.on_written
        )
        for group in snapshot_groups:
            replica = self._replicas.touch(group)
            if isinstance(replica, RaftGroup):
                replica.on_snapshot_stored(out)
        for replica_set_id, end in log_ends.items():
            receiver = self._replicas.touch(replica_set_id) or self._replicas.touch_hint_store(
                PartitionId(replica_set_id)
            )
            if receiver is not None:
                receiver.on_persisted(out, end)

        self._write_sequence_reports.add_receivers(out.now.monotonic, self._relying_nodes(out, log_ends))

    def _relying_nodes(self, out: StepOutput, written_logs: Iterable[ReplicaSetId]) -> list[NodeId]:
        """Return the nodes that count on completed writes, and must be able to prove that the disk had them."""
        # Hints and chunks of snapshots are acknowledged by the messages that have waited for the disk.
        nodes = list(out.effects.send)
        for replica_set_id in chain(written_logs, _groups_with_votes(out)):
            replica = self._replicas.by_id(replica_set_id)
            if replica is not None:
                nodes += self._witnesses_of(replica.voters)
        return nodes

    def _witnesses_of(self, replicas: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """Return all members of a replica set, because any of them may form the next majority with this node.

        If no other replica is up, some other peers remember the write sequence instead.
        """
        liveness = self._liveness
        if any(map(liveness.is_up, replicas)):
            return replicas
        return tuple(islice(filter(liveness.is_up, liveness.peers), SUBSTITUTE_WITNESSES))

    def on_rows_written(self, out: StepOutput, ticket: int) -> None:
        for replica_set_id in self._pending_writes.on_rows_written(ticket, self._replicas.snapshots.on_written):
            # also for a replica set that was dropped in the meantime
            self._flush_scheduler.on_slice_written(replica_set_id)
            replica = self._replicas.touch(replica_set_id)
            if replica is not None:
                replica.on_slice_done(out)


def _groups_with_votes(out: StepOutput) -> list[ReplicaSetId]:
    """Return the groups in which this step sends a vote.

    A rolled-back disk could vote again in that term, for any other voter. So each must be able to detect the rollback.
    """
    return [
        replica_set_id
        for outbox in out.effects.send.values()
        for replica_set_id, message in outbox
        if type(message) is VoteReply
    ]
