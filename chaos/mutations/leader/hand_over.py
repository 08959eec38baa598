"""Rules of hand-overs between groups, and of the feed archive."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, wrap_with
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.core.ids import PartitionId
from kvstore.data_model.log_entries import AdoptPartition, Seal
from kvstore.node.leader.group.partition_changes import PartitionChanges
from kvstore.node.leader.group.partition_group import PartitionGroup
from kvstore.node.leader.group.partition_rows import PartitionRowWriter
from kvstore.node.leader.group.shared_changes import SharedPartitionChanges
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.serving import partition
from kvstore.node.leader.serving.reads import LeaderPartitionReads
from kvstore.node.leader.state import partition_flusher
from kvstore.node.leader.state.carried_partitions import CarriedPartitions
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.shared_state import SharedState
from kvstore.node.old_data.level1.group import SinglePartitionGroup
from kvstore.node.old_data.level1.sealed_rows import Level1SealedRows
from kvstore.partitioning.hand_over import MetadataView
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import FeedArchive


def _write_while_sealing(self: PartitionChanges, partition: PartitionId, state: PartitionState | None) -> bool:
    return state is not None


def _ignore_seal(self: PartitionGroup, partition: PartitionId) -> object:
    return self.state.partition(partition) if isinstance(self.state, SharedState) else self.state


def _unflushed_seal(self: PartitionGroup, partition: PartitionId) -> Seal | None:
    return self.seals().get(partition)


def _keep_clock(missing_adoption: Callable[..., list[AdoptPartition]]) -> Callable[..., list[AdoptPartition]]:
    def broken(self: SharedPartitionChanges, *args: Any) -> list[AdoptPartition]:
        clock = self._clock
        self._clock = HybridClock()
        try:
            return missing_adoption(self, *args)
        finally:
            self._clock = clock

    return broken


def _without_offset(open_state: Callable[..., PartitionState]) -> Callable[..., PartitionState]:
    return lambda self, partition, row: open_state(self, partition, replace(row, offset=0))


def _only_after_a_flush(remove: Callable[..., None]) -> Callable[..., None]:
    opened_at: dict[CarriedPartitions, int] = {}

    def broken(self: PartitionRowWriter, batch: DiskBatch, partitions: CarriedPartitions) -> None:
        flushed = partitions.flushed.applied.index
        if opened_at.setdefault(partitions, flushed) < flushed:
            remove(self, batch, partitions)

    return broken


def _lose_archived_writes(add: Callable[..., None]) -> Callable[..., None]:
    def broken(
        self: FeedArchive, batch: DiskBatch, partition: PartitionId, after: int, upto: int, writes: Any = ()
    ) -> None:
        add(self, batch, partition, after, upto, writes[:-1])

    return broken


RULES = (
    Rule(
        "no-writes-after-the-seal",
        "A leader proposes no writes for a partition after it has proposed the seal.",
        replace_with(PartitionChanges, "accepts_writes", _write_while_sealing),
    ),
    Rule(
        "spanning-writes-are-checked",
        "A leader proposes a write that spans partitions only if all of them are open in its group.",
        replace_with(partition, "check_spanning_write", do_nothing),
    ),
    Rule(
        "no-reads-after-the-seal",
        "A replica that has applied a seal serves no reads of the partition.",
        replace_with(LeaderPartitionReads, "state", property(lambda self: _ignore_seal(self.raft_group, self.id))),
    ),
    Rule(
        "seal-on-disk",
        "A seal is written with the rows, and outlives a restart.",
        replace_with(partition_flusher, "put_seal", do_nothing),
    ),
    Rule(
        "adopt-what-is-flushed",
        "A partition is handed over only after its rows are complete on disk.",
        combine(*(replace_with(kind, "flushed_seal", _unflushed_seal) for kind in (SinglePartitionGroup, SharedGroup))),
    ),
    Rule(
        "unseal-only-what-is-cancelled",
        "A leader unseals a partition only if its hand-over is known to be over.",
        replace_with(MetadataView, "is_over", lambda self, hand_over: True),
    ),
    Rule(
        "adoption-moves-the-clock",
        "The timestamps of an adopted partition continue after those of its former group.",
        wrap_with(SharedPartitionChanges, "_missing_adoption", _keep_clock),
    ),
    Rule(
        "positions-continue",
        "The positions of an adopted partition continue after its seal.",
        wrap_with(CarriedPartitions, "_load", _without_offset),
    ),
    Rule(
        "adopted-rows-leave-the-source",
        "The source group of a hand-over loses the storage id when the target takes it.",
        replace_with(Level1SealedRows, "take", do_nothing),
    ),
    Rule(
        "adoption-rewrites-the-index",
        "The rows of an adopted partition get the position of the adoption, and lose the seal.",
        replace_with(PartitionState, "put_adopted", do_nothing),
    ),
    Rule(
        "dropped-partitions-are-removed",
        "A replica removes a partition whose drop was flushed before a crash, although its group stays idle.",
        wrap_with(PartitionRowWriter, "remove_dropped", _only_after_a_flush),
    ),
    Rule(
        "archives-are-whole",
        "The feed archive has all writes that the log no longer has.",
        wrap_with(FeedArchive, "add", _lose_archived_writes),
    ),
)
