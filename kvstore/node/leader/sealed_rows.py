"""The rows of sealed partitions on a node, which the target group of a hand-over takes over when it adopts them.

At the decision, the node closes its replica of a source group with a single partition, and deletes the replica's
log. Its metadata stays, with the voter status `EMPTIED`: it keeps the rows until they are adopted, and prevents that a
node whose ring on disk is older opens the replica again.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from kvstore.core.ids import GroupId
from kvstore.core.log_entries import AdoptPartition
from kvstore.node.leader.shared_state import SharedState, rows_missing
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.snapshot_transfer import SnapshotStore
from kvstore.storage import entry_log
from kvstore.storage.engine import Batch, Engine
from kvstore.storage.group_metadata import EMPTIED, GroupMetadata, delete_metadata, put_metadata
from kvstore.storage.keys import hard_state_key
from kvstore.storage.partition_rows import NO_DATA, load_seal, put_partition

if TYPE_CHECKING:
    from kvstore.node.leader.partition_group import PartitionGroup


class SealedRows:
    """Finds the rows in the source group of a hand-over, whether its replica is open or emptied."""

    def __init__(
        self,
        engine: Engine,
        snapshots: SnapshotStore,
        open_group: "Callable[[GroupId], PartitionGroup | None]",
        close_group: "Callable[[StepOutput, PartitionGroup], None]",
    ) -> None:
        """`close_group` closes the replica of a group with a single partition, and calls `add_emptied`."""
        self._engine, self._snapshots, self._open_group, self._close_group = engine, snapshots, open_group, close_group
        self.emptied: dict[GroupId, int] = {}
        """Emptied groups, with the data id of their rows."""

    def find(self, adoption: AdoptPartition) -> int:
        """Return the data id of the rows. Raises Corruption if this node does not have them, complete up to the seal.

        That happens after the loss of a disk. The replica of the target group then needs a snapshot.
        """
        source = self._open_group(adoption.source)
        if source is None:
            data = self.emptied.get(adoption.source, NO_DATA)
            seal = load_seal(self._engine, data)
        else:
            data, seal = source.data_of(adoption.partition) or NO_DATA, source.flushed_seal(adoption.partition)
        if seal != adoption.seal:
            raise rows_missing(adoption.partition)
        return data

    def take(self, out: StepOutput, adoption: AdoptPartition) -> None:
        """Remove the rows from the source group, in the batch that gives them to the target."""
        source = self._open_group(adoption.source)
        shared = None if source is None else source.state
        if isinstance(shared, SharedState):
            put_partition(out.batch, adoption.partition, shared.give_away(adoption.partition))
            return
        if source is not None:
            self._close_group(out, source)
        self._put(out.batch, adoption.source, NO_DATA)

    def add_emptied(self, batch: Batch, group: GroupId, group_metadata: GroupMetadata, *, is_complete: bool) -> None:
        """Handle that a group has lost its only partition. Without `is_complete` its rows are deleted, too."""
        for data in (group_metadata.staging, NO_DATA if is_complete else group_metadata.data):
            if data:
                self._snapshots.schedule_deletion(batch, data)
        entry_log.reset(batch, group)
        batch.delete(hard_state_key(group))
        self._put(batch, group, group_metadata.data if is_complete else NO_DATA)

    def remove_emptied(self, batch: Batch, group: GroupId) -> None:
        """Delete what is left of an emptied group. The metadata on disk must not name it any more."""
        data = self.emptied.pop(group)
        if data:
            self._snapshots.schedule_deletion(batch, data)
        delete_metadata(batch, group)

    def _put(self, batch: Batch, group: GroupId, data: int) -> None:
        self.emptied[group] = data
        put_metadata(batch, group, GroupMetadata(data, voter_status=EMPTIED))
