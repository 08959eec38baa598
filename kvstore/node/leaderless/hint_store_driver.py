"""Connects the hint store of one leaderless partition with the node and its disk.

`HintStore` is the protocol of hinted handoff (`hint_stores.py`), without any I/O. This class writes its log and sends
its messages. The node drives it like a replica, under the id of the partition. So it has a replica's attributes, but
never rows to flush or writes of clients to propose.
"""

from kvstore.core.ids import Millis, PartitionId
from kvstore.data_model.log_entries import LogPosition
from kvstore.node.causal.event_driven import EventDrivenReplica
from kvstore.node.step.output import StepOutput
from kvstore.replication.leaderless.hint_store import LOG_TERM, HintStore, HintStoreEvent
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.replica_metadata import ReplicaMetadata, delete_metadata, put_metadata


class HintStoreDriver(EventDrivenReplica):
    """Connects one hint store with the node. It has no state to flush, and no clients."""

    dirty_since = None
    has_collected_writes = has_proposed = False

    def __init__(
        self, partition_id: PartitionId, replica_metadata: ReplicaMetadata, store: HintStore, engine: Engine | None
    ) -> None:
        """Replay the log, or begin empty if no engine is given.

        The engine may still show the log of an earlier store, whose deletion is on its way to the disk.

        Raises Corruption if the log is damaged.
        """
        self.id = partition_id
        self.replica_metadata = replica_metadata
        self.hint_store = store
        self.wake_at: Millis | None = Millis(0)
        for entry in (
            entry_log.load(engine, partition_id, replica_metadata.log_start.index) if engine is not None else ()
        ):
            store.replay(entry)

    def step_replica(self, out: StepOutput, event: HintStoreEvent) -> None:
        """Step the hint store and add its effects to the output of the node's step."""
        effects = self.hint_store.step(out.now, event)
        if effects.append:
            entry_log.append(out.batch, self.id, effects.append, None)
            out.log_ends[self.id] = self.hint_store.log_end
        if effects.compact is not None:
            self.replica_metadata = self.replica_metadata.with_log_start(LogPosition(LOG_TERM, effects.compact))
            put_metadata(out.batch, self.id, self.replica_metadata)
            out.cut_log(self.id, effects.compact)
        for peer, message in effects.send:
            out.send(self.id, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(self.id, peer, message)
        self.wake_at = effects.wake_at

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        return False

    def remove(self, batch: DiskBatch) -> None:
        """Delete everything that belongs to it."""
        self.hint_store.drop()
        entry_log.reset(batch, self.id)
        delete_metadata(batch, self.id)
