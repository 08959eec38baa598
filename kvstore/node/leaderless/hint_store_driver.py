"""Connects the hint store of one leaderless partition with the node and its disk.

A *hint* is a write that this node keeps for a replica that is down, and returns to it later. `HintStore` is the
protocol for that, without any I/O. This class writes its log and sends its messages. The node drives it like a replica,
under the id of the partition's group of replicas. So it has a replica's attributes, but never rows to flush or writes
of clients to propose.
"""

from kvstore.core.ids import GroupId, Millis
from kvstore.core.log_entries import LogPosition
from kvstore.node.causal.event_driven import EventDrivenReplica
from kvstore.node.step_output import StepOutput
from kvstore.replication.leaderless.hint_store import LOG_TERM, HintStore, HintStoreEvent
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import GroupMetadata, delete_metadata, put_metadata


class HintStoreDriver(EventDrivenReplica):
    """Connects one hint store with the node. It has no state to flush, and no clients."""

    dirty_since = None
    has_collected_writes = has_proposed = False

    def __init__(
        self, partition_id: GroupId, group_metadata: GroupMetadata, store: HintStore, engine: Engine | None
    ) -> None:
        """Replay the log, or begin empty without an engine: it may still show the log of an earlier store, whose
        deletion is on its way to the disk.

        Raises Corruption if the log is damaged.
        """
        self.group = partition_id
        self.group_metadata = group_metadata
        self.hint_store = store
        self.wake_at: Millis | None = Millis(0)
        for entry in entry_log.load(engine, partition_id, group_metadata.log_start.index) if engine is not None else ():
            store.replay(entry)

    def step_replica(self, out: StepOutput, event: HintStoreEvent) -> None:
        """Step the hint store and add its effects to the output of the node's step."""
        effects = self.hint_store.step(out.now, event)
        if effects.append:
            entry_log.append(out.batch, self.group, effects.append, None)
            out.log_ends[self.group] = self.hint_store.log_end
        if effects.compact is not None:
            self.group_metadata = self.group_metadata.with_log_start(LogPosition(LOG_TERM, effects.compact))
            put_metadata(out.batch, self.group, self.group_metadata)
            entry_log.compact(out.batch, self.group, effects.compact)
        for peer, message in effects.send:
            out.send(self.group, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(self.group, peer, message)
        self.wake_at = effects.wake_at

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        return False

    def remove(self, batch: DiskBatch) -> None:
        """Delete everything that belongs to it."""
        self.hint_store.drop()
        entry_log.reset(batch, self.group)
        delete_metadata(batch, self.group)
