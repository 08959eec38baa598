"""Invariant of leaderless tombstone collection: a value that a removed tombstone covered is gone for good.

The history of the clients shows a value that came back only if a read comes between its return and the next write.
This check follows the logs of the replicas instead.
"""

from collections.abc import Callable, Iterator

from chaos.simulation.checks.leaderless_disk_state import DiskView
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.checks.split_invariants import SplitHistory
from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, covers, descends, merged
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.ids import NodeId, PartitionId
from kvstore.node.leaderless.log import LoggedStep, read_step
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import LOG

CHECK = "deleted values stay deleted"
_INDEX_BYTES = 8


class TombstoneInvariants:
    def __init__(
        self, cluster: Simulator, disk_of: Callable[[NodeId, PartitionId], DiskView], splits: SplitHistory
    ) -> None:
        self._splits = splits
        self._cluster = cluster
        self._disk_of = disk_of
        self._removed: dict[tuple[PartitionId, bytes], Versions] = {}
        """The merge of all tombstones of each key that a replica has removed."""

    def check_step(self, machine: Machine, partition_id: PartitionId, step: LoggedStep) -> None:
        """Check what a step logs. It is not on disk yet, so the disk still has the removed tombstones."""
        for key in step.removed:
            tombstone = self._disk_of(machine.name, partition_id).versions_of(key)
            earlier = self._removed_from(partition_id, key)

            # A read may restore an expired value, which is then removed again. The view of the disk has only its
            # context by then, as if a write had replaced the value.
            if not descends(earlier.context, tombstone.context):
                self._removed[partition_id, key] = merged(earlier, tombstone)
            self._check_replicas(partition_id, key)
        for key, record in step.records:
            if self._removed_from(partition_id, key) is not EMPTY_VERSIONS:
                self._check_record(machine.name, partition_id, key, decode(record))

    def _removed_from(self, partition_id: PartitionId, key: bytes) -> Versions:
        """Return the tombstones of a key that were removed from a partition, or from its ancestors."""
        for each in self._splits.lineage(partition_id):
            if (each, key) in self._removed:
                return self._removed[each, key]
        return EMPTY_VERSIONS

    def _check_replicas(self, partition_id: PartitionId, key: bytes) -> None:
        for name, machine in self._cluster.machines.items():
            host = machine.node.replicas.leaderless_partition(partition_id) if machine.node is not None else None
            try:
                if host is not None and host.replica.state.is_coordinator and not host.replica.state.is_recovering:
                    self._check_record(name, partition_id, key, host.state.known(key))
            except Corruption:
                continue

    def _check_record(self, name: NodeId, partition_id: PartitionId, key: bytes, record: Versions) -> None:
        tombstone = self._removed_from(partition_id, key)
        expired = {each.dot for each in tombstone.siblings}
        for each in record.siblings:
            if each.value is not None and covers(tombstone.context, each.dot) and each.dot not in expired:
                raise Violation(
                    CHECK, f"group {partition_id}: {name} has {each} of {key!r}, after the removal of {tombstone}"
                )


def logged_steps(machine: Machine, batch: DiskBatch) -> Iterator[tuple[PartitionId, LoggedStep]]:
    """Yield the entries that the node's leaderless replicas append."""
    assert machine.node is not None, "a machine without a node does not step"
    for key, row, _ in batch.operations:
        if row is not None and key[:1] == LOG:
            partition_id = PartitionId(int.from_bytes(key[1:-_INDEX_BYTES], "big"))
            if machine.node.replicas.leaderless_partition(partition_id) and (
                payload := entry_log.decode_row(key, row).payload
            ):
                yield partition_id, read_step(payload)
