"""Log entries that change which partitions a group serves: they open, drop, alter, seal and adopt partitions.

The metadata assigns partitions to the group. The leader compares that with its log, and proposes entries that open or
adopt the missing partitions and drop the others; a new leader continues. Writes to a new partition follow in the log.
The leader's metadata may be older than its log, so it drops only what its metadata knows to have left.

Every group can hand a partition over (`placement/hand_over.py`): the leader proposes no writes for it after the seal,
and a replica that has applied the seal serves no reads.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from kvstore.core.hybrid_clock import HybridClock, Stamp
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import (
    AdoptPartition,
    AlterPartition,
    DropPartitions,
    OpenPartitions,
    PartitionChange,
    PartitionSettings,
    RetainFeeds,
    SealPartition,
    UnsealPartition,
)
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.step_output import StepOutput
from kvstore.placement.hand_over import MetadataView, Stage, partition_settings
from kvstore.placement.keyspaces import Keyspace
from kvstore.storage.group_metadata import PartitionRow

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup
    from kvstore.node.leader.group.shared_group import SharedGroup

RETAINED_AT_ONCE = 256
"""Partitions whose feeds one entry retains. Each replica opens their states, which takes some 10 ms."""


class PartitionChanges:
    """Proposes new settings and the seals of hand-overs, which is all that a group with a single partition needs."""

    def __init__(self, group: "PartitionGroup") -> None:
        self._group = group
        self.metadata = MetadataView()
        self.is_outdated = True
        """Whether the log may lack changes that the metadata requires."""
        self.end = Index(0)
        """The index of this leader's last entry with changes."""
        self._sealing: GroupId | None = None
        """The partition that this entry seals."""
        self._to_alter: set[GroupId] | None = None
        """At a leader: the partitions that may have older settings than the metadata. None: any of them."""

    def accepts_writes(self, partition: GroupId, state: PartitionState | None) -> bool:
        """Return whether this leader, which has applied its log, may propose writes for a partition with this
        `state_of`.
        """
        return state is not None and (partition != self._sealing or not self._is_unapplied)

    @property
    def being_sealed(self) -> GroupId | None:
        """The partition whose seal is proposed, and not applied yet."""
        return self._sealing if self._sealing is not None and self._is_unapplied else None

    def on_role_changed(self) -> None:
        self.is_outdated, self.end, self._to_alter = True, Index(0), None

    def on_applied(self, out: StepOutput) -> None:
        """Handle that entries were applied while one with changes is in progress."""
        if not self._is_unapplied:
            self.end = Index(0)
            self.is_outdated |= bool(self._to_alter)  # the entry may have opened, adopted or unsealed one of them
            self._group.announce_commit(out)  # a hand-over waits for every replica

    def follow(self, metadata: MetadataView) -> None:
        """Handle new metadata."""
        if self._to_alter is not None:
            changes = metadata.keyspaces.changes_since(self.metadata.keyspaces)
            self._to_alter |= self._altered(after for _, after in changes if after)
        self.metadata, self.is_outdated = metadata, True

    def _altered(self, keyspaces: Iterable[Keyspace]) -> set[GroupId]:
        """Return this group's partitions of those keyspaces whose settings were changed."""
        partitions = (each for keyspace in keyspaces if keyspace.revision for each in keyspace.partitions)
        return {each.group for each in partitions if (each.carrier or each.group) == self._group.group}

    def _missing_settings(self) -> list[PartitionChange]:
        """Return the changes that give the open partitions the settings of the metadata."""
        if self._to_alter is None:
            self._to_alter = self._altered(self.metadata.keyspaces)
        changes: list[PartitionChange] = []
        for partition in sorted(self._to_alter):
            place, state = self.metadata.keyspaces.place_of(partition), self._group.state_of(partition)
            if place is None or not self._owns(partition) or (state and state.revision >= place.keyspace.revision):
                self._to_alter.remove(partition)
            elif state is not None:
                revision, new = place.keyspace.revision, place.keyspace.settings
                changes.append(
                    AlterPartition(partition, revision, new.history_versions, new.history_seconds, new.value_bytes_max)
                )
        return changes

    @property
    def _is_unapplied(self) -> bool:
        state = self._group.state
        return state is None or state.applied.index < self.end

    def propose(self, out: StepOutput) -> bool:
        """Propose the changes that the log lacks. Return whether it has them, so that writes may follow.

        The state shows what is missing, so the previous entry with changes has to be applied first.
        """
        if self._is_unapplied:
            return False
        self.is_outdated = False
        changes = [*self._missing_settings(), *self._missing(out)]
        if not changes:
            return True
        if not self._group.proposals.propose_entry(out, [], changes):
            self.is_outdated = True
            return False
        self.end = self._group.raft.last.index
        self._sealing = next((change.partition for change in changes if isinstance(change, SealPartition)), None)
        if self._sealing in self._group.active:
            self._group.active[self._sealing].on_leadership_lost(out)
        return True

    def _missing(self, out: StepOutput) -> list[PartitionChange]:
        """Return the changes that unseal the partitions of cancelled hand-overs, and seal that of the present one."""
        seals, hand_over = self._group.seals(), self.metadata.hand_over
        cancelled = [each for each, seal in seals.items() if self.metadata.is_over(seal.hand_over) and self._owns(each)]
        changes: list[PartitionChange] = [UnsealPartition(each, seals[each].hand_over) for each in cancelled]
        if hand_over is not None and hand_over.source == self._group.group and hand_over.stage == Stage.SEALING:
            partition = hand_over.partition
            if partition in cancelled or self._group.state_of(partition) is not None:
                changes.append(SealPartition(partition, hand_over.number))
        return changes

    def _owns(self, partition: GroupId) -> bool:
        """Return whether the metadata assigns a partition to this group."""
        return True  # otherwise the node would have closed this replica


class SharedPartitionChanges(PartitionChanges):
    """Also opens, adopts and drops the partitions of a group that carries many."""

    _group: "SharedGroup"

    def __init__(self, group: "SharedGroup", clock: HybridClock) -> None:
        super().__init__(group)
        self._rows, self._clock = group.rows, clock
        self._unsettled: set[GroupId] | None = None
        """At a leader: the partitions in which the log may differ from the metadata. None: any of them."""
        self._opening: set[GroupId] = set()
        """The partitions that this leader's last entry with changes opens."""
        self._to_retain: dict[int, Keyspace] = {}
        """At a leader: the keyspaces that have got their first reader, by id."""
        self.adopt_at: Millis | None = None
        """When the clock of this leader has passed the closed timestamp of the partition that it has to adopt."""

    def accepts_writes(self, partition: GroupId, state: PartitionState | None) -> bool:
        """A new partition accepts writes as soon as the entry that opens it is proposed, an adopted one when its entry
        is applied: the leader has to check them against its state.
        """
        if partition in self._rows:
            return super().accepts_writes(partition, state)
        return partition in self._opening and self._is_unapplied

    def on_role_changed(self) -> None:
        super().on_role_changed()
        self._unsettled, self._to_retain = None, {}

    def on_applied(self, out: StepOutput) -> None:
        super().on_applied(out)
        self.is_outdated |= bool(self._to_retain) and not self.end

    def retain_feeds(self, keyspace: Keyspace) -> None:
        """Let this leader propose that the group retains the feeds of a keyspace (`log_retention.py`)."""
        self._to_retain[keyspace.id], self.is_outdated = keyspace, True

    def on_rows_changed(self, partitions: Iterable[GroupId]) -> None:
        """Handle that the log has opened, adopted or dropped these partitions."""
        if self._unsettled is not None:
            self._unsettled.update(partitions)

    def _owns(self, partition: GroupId) -> bool:
        return self.metadata.keyspaces.carrier_of(partition) == self._group.group

    def follow(self, metadata: MetadataView) -> None:
        if self._unsettled is not None:
            changes = metadata.keyspaces.changes_since(self.metadata.keyspaces)
            self._unsettled.update(self._carried(version for change in changes for version in change if version))
        super().follow(metadata)

    def _carried(self, keyspaces: Iterable[Keyspace]) -> set[GroupId]:
        return {
            each.group for keyspace in keyspaces for each in keyspace.partitions if each.carrier == self._group.group
        }

    def _missing(self, out: StepOutput) -> list[PartitionChange]:
        """Return the changes that give the log the partitions of the metadata."""
        state, hand_over = self._group.state, self.metadata.hand_over
        assert state is not None, "the leader has applied its log"
        if self._unsettled is None:
            self._unsettled = self._carried(self.metadata.keyspaces) ^ self._rows.keys()
        unsettled = self._unsettled = {each for each in self._unsettled if self._owns(each) != (each in self._rows)}
        arriving = hand_over.partition if hand_over is not None and hand_over.target == self._group.group else None
        self._opening = {
            each for each in unsettled if self._owns(each) and each > state.partitions.opened and each != arriving
        }
        new = _ranges(sorted(self._opening), self._settings_of)
        gone = sorted(each for each in unsettled if each in self._rows and self._has_left(each, self._rows[each]))
        return [
            *(OpenPartitions(first, count, self._settings_of(GroupId(first))) for first, count in new),
            *(DropPartitions(first, count) for first, count in _ranges(gone)),
            *self._missing_retention(state.partitions.retained),
            *super()._missing(out),
            *self._missing_adoption(out, state),
        ]

    def _missing_retention(self, retained: set[GroupId]) -> list[RetainFeeds]:
        missing: list[GroupId] = []
        for keyspace in list(self._to_retain.values()):
            numbers = (each.group for each in keyspace.partitions if each.group not in retained)
            unsealed = (each for each in numbers if self._group.state_of(each) is not None)
            if not (own := list(islice(unsealed, RETAINED_AT_ONCE - len(missing)))):
                del self._to_retain[keyspace.id]
            missing += own
            if len(missing) == RETAINED_AT_ONCE:
                break
        return [RetainFeeds(first, count) for first, count in _ranges(sorted(missing))]

    def _settings_of(self, partition: GroupId) -> PartitionSettings:
        place = self.metadata.keyspaces.place_of(partition)
        assert place is not None, "the metadata assigns the partition to this group"
        return partition_settings(place.keyspace)

    def _has_left(self, partition: GroupId, row: PartitionRow) -> bool:
        """Return whether a partition that the log has is known to be dropped, or to be safe in another group."""
        metadata, hand_over = self.metadata, self.metadata.hand_over
        if self._owns(partition) or row.dropped_at or partition >= metadata.next_group:
            return False
        is_leaving = hand_over is not None and (hand_over.partition, hand_over.source) == (partition, self._group.group)
        return not is_leaving and metadata.is_over(row.hand_over)

    def _missing_adoption(self, out: StepOutput, state: SharedState) -> list[AdoptPartition]:
        """Return the adoption that is due. Its stamp must be beyond all that the source has used or closed."""
        hand_over = self.metadata.hand_over
        if hand_over is None or hand_over.target != self._group.group or hand_over.stage != Stage.ADOPTING:
            return []
        seal = hand_over.seal
        if seal is None or state.partitions.adopted >= hand_over.number:
            return []
        if wait_ms := self._group.closed_timestamps.ms_until(seal.closed_timestamp, out.now.wall):
            self.adopt_at = Millis(out.now.monotonic + wait_ms)
            return []
        self._clock.observe(Stamp(max(seal.stamp, seal.closed_timestamp)))
        return [AdoptPartition(hand_over.partition, hand_over.source, hand_over.settings, seal)]


def _ranges(numbers: Iterable[GroupId], kind: Callable[[GroupId], object] = bool) -> Iterator[tuple[int, int]]:
    """Yield the first number and the length of each run of consecutive numbers of the same kind.

    >>> list(_ranges([1, 2, 3, 7, 8]))
    [(1, 3), (7, 2)]
    """
    first = count = 0
    for number in numbers:
        if count and number == first + count and kind(number) == kind(GroupId(first)):
            count += 1
            continue
        if count:
            yield first, count
        first, count = number, 1
    if count:
        yield first, count
