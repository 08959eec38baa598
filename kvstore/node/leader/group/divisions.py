"""Finds the log entries with which a group splits its partitions (`node/split/leader_parents.py`).

The leader seals the parents in the stage SEALING. After the switch it divides them, and drops them when every node has
the switch on its disk. Until then a disaster recovery could bring back metadata that knows only the parents. It then
unseals them, like those of a cancelled split.

A leader divides a parent only if its own copy is complete, because a replica without one needs a snapshot from a
replica with one. It may lack the copy after the loss of a disk, or even the seal if its disk is an older one. It then
makes up for both.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from kvstore.core.errors import Corruption
from kvstore.core.ids import PartitionId
from kvstore.data_model.log_entries import DividePartition, SealPartition
from kvstore.node.leader.state.carried_partitions import CarriedPartitions
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.partitioning.hand_over import MetadataView, partition_settings
from kvstore.partitioning.keyspaces import Ancestor, Keyspace

if TYPE_CHECKING:
    from kvstore.node.leader.group.shared_group import SharedGroup


class FormerPartition(NamedTuple):
    """A partition that a split has replaced."""

    id: PartitionId
    keyspace: Keyspace
    generation: int
    """The position of its ancestor in `Keyspace.ancestors`."""

    @property
    def ancestor(self) -> Ancestor:
        return self.keyspace.ancestors[self.generation]

    @property
    def result(self) -> Ancestor:
        """What its split made of the keyspace, which may have been split again since."""
        keyspace = self.keyspace
        present = Ancestor(keyspace.id, keyspace.first_partition, len(keyspace.partitions))
        return (*keyspace.ancestors, present)[self.generation + 1]

    @property
    def descendants(self) -> range:
        """The ids of the present partitions that have its keys."""
        return self._share_of(self.keyspace.first_partition, len(self.keyspace.partitions))

    @property
    def children(self) -> range:
        return self._share_of(self.result.first_partition, self.result.partitions)

    def _share_of(self, first: int, partitions: int) -> range:
        count = partitions // self.ancestor.partitions
        start = first + count * (self.id - self.ancestor.first_partition)
        return range(start, start + count)


class Divisions:
    """Used by `SharedPartitionChanges` on a leader that has applied its log."""

    def __init__(self, group: "SharedGroup") -> None:
        self._group = group
        self.undivided: dict[PartitionId, FormerPartition] = {}
        """The parents that the metadata has replaced and the log has not, as of the last call of `examine`."""
        self.kept: set[PartitionId] = set()
        """These, and the divided parents that must not be dropped yet."""

    @property
    def _partitions(self) -> CarriedPartitions:
        assert self._group.state is not None, "the leader has applied its log"
        return self._group.state.partitions

    def examine(self, metadata: MetadataView, candidates: Iterable[PartitionId]) -> None:
        """Find the parents among the partitions that the log has and the metadata does not assign to the group."""
        self.undivided = {}
        self.kept = set()
        seals = self._group.seals()
        for partition in sorted(candidates):
            parent = self._as_parent(metadata, partition)
            if parent is None:
                continue
            if not self._partitions.is_divided(partition, seals.get(partition)):
                self.undivided[partition] = parent
            if partition in self.undivided or not is_switch_stored(metadata, parent.ancestor):
                self.kept.add(partition)

    def _as_parent(self, metadata: MetadataView, partition: PartitionId) -> FormerPartition | None:
        keyspace = metadata.keyspaces.successor_of(partition)
        if keyspace is None or self._group.data_of(partition) is None or self._group.rows[partition].dropped_at:
            return None
        generation = next(at for at, each in enumerate(keyspace.ancestors) if partition in each.partition_ids)
        parent = FormerPartition(partition, keyspace, generation)

        # Otherwise the partition was handed over before its split, and this group has yet to drop it.
        groups = (metadata.keyspaces.shared_group_of(PartitionId(each)) for each in parent.descendants)
        return parent if self._group.id in groups else None

    def awaited(self) -> set[PartitionId]:
        """Return the partitions that will come from a division, and must not be opened empty."""
        return {PartitionId(each) for parent in self.undivided.values() for each in parent.descendants}

    def missing(self, metadata: MetadataView) -> Iterator[SealPartition | DividePartition]:
        """Yield the commands that are due."""
        yield from self._missing_seals(metadata)

        seals = self._group.seals()
        for partition, parent in self.undivided.items():
            seal = seals.get(partition)
            if seal is None:
                yield SealPartition(partition, metadata.next_hand_over - 1)
            elif self.has_copies(parent):
                settings = replace(partition_settings(parent.keyspace), keyspace=parent.result.id)
                children = parent.children
                yield DividePartition(partition, PartitionId(children[0]), len(children), settings, seal)

    def has_copies(self, parent: FormerPartition) -> bool:
        """Return whether a parent is sealed, and the disk of this node has its children up to there."""
        seal = self._group.seals().get(parent.id)
        try:
            return seal is not None and len(self._partitions.copies_of(parent.id, seal)) == len(parent.children)
        except Corruption:
            return False

    def _missing_seals(self, metadata: MetadataView) -> Iterator[SealPartition]:
        if metadata.sealing is None:
            return
        for partition in metadata.sealing.partitions:
            if partition.shared_group != self._group.id:
                continue
            state = self._group.state_of(partition.id)
            if state is not None and not has_open_transactions(state):
                yield SealPartition(partition.id, metadata.split_seal)


def undivided_state(group: "SharedGroup", parent: PartitionId) -> PartitionState | None:
    """Return the state of a parent; None if this replica lacks it, or its log is beyond the split."""
    if group.state is None or not group.is_healthy or group.data_of(parent) is None or group.rows[parent].dropped_at:
        return None
    state = group.state.partition(parent)
    return None if state is None or group.state.partitions.is_divided(parent, state.seal) else state


def has_open_transactions(parent: PartitionState) -> bool:
    """Return whether a parent has prepared or decided a two-phase commit, which could not end behind its seal."""
    return bool(parent.open)


def is_switch_stored(metadata: MetadataView, ancestor: Ancestor) -> bool:
    """Return whether every node has on its disk that a split has replaced this ancestor."""
    return ancestor.split <= metadata.stored_switch
