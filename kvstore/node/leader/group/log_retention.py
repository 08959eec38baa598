"""Cuts the log of a shared group without losing the past writes that watches and backups still read.

The base class decides after each flush where to cut, and calls `cut`.

The change feed of a partition is in the log of the group, and before that in the archive of the partition
(`storage/feed_archive.py`). Entries go to the archive when the log is cut, and before a hand-over moves the partition
to another group. A keyspace that still fills a large part of the log needs no archive. So the writes of the busiest
keyspaces, which cause the cuts, are not written a second time; only those of quiet keyspaces are, and of those
whose feed is kept (`core/feed_retention.py`).

Most keyspaces never have a reader of their past writes. So a shared group retains the feed of a partition only after
the entry `RetainFeeds`. Its leader proposes that for a keyspace with a retention, or at its first watch or backup, and
returns no cursor before it is committed. A cut archives no writes of partitions without a retained feed. Hand-overs and
snapshots may do so; such an archive is discarded when a cut drops later writes. If the group retains no feed at all,
its log is short, unless a replica lags or is down.
"""

from bisect import bisect_left
from itertools import accumulate
from typing import TYPE_CHECKING

from kvstore.core.ids import Index, KeyspaceId, PartitionId
from kvstore.node.leader.group.archiving import BYTES_AT_ONCE, ENTRIES_AT_ONCE, next_slice
from kvstore.node.leader.group.log_usage import LOG_FACTOR_MAX, LogUsage
from kvstore.node.raft.log_compaction import LogCompaction, LogLimits
from kvstore.node.step.output import StepOutput
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import log_key, log_range
from kvstore.storage.prefetch import Prefetcher, Span
from kvstore.storage.replica_metadata import NO_DATA

if TYPE_CHECKING:
    from kvstore.node.leader.group.shared_group import SharedGroup

SHORT_LOG_SHARE = 2
"""A log that no feed or replica needs keeps the bytes of `LogLimits` divided by this, for a change of the leader."""
HEADERS_AT_ONCE = 1_000
"""Partitions for which one step checks that they have an archive."""


class SharedLogCompaction(LogCompaction):
    """Also archives the writes of quiet keyspaces, in a group that carries many partitions."""

    _group: "SharedGroup"

    def __init__(self, group: "SharedGroup", limits: LogLimits, prefetcher: Prefetcher) -> None:
        super().__init__(group, limits)
        self._prefetcher = prefetcher
        self._rows = group.rows
        """The group's record of each partition. One whose storage id is NO_DATA has no keys on this disk."""
        self._usage = LogUsage(limits, group.raft.log_start.index)
        """How much of the log each keyspace fills."""
        self.cut_wanted = Index(0)
        """Where the log is cut as soon as the archive has the entries."""
        self._with_archive: set[PartitionId] = set()
        """Partitions with a retained feed that are known to have an archive."""

    def count_usage_after(self, applied: Index) -> None:
        """Count usage from this entry, at which the state was opened: it counts only what it applies from now on."""
        self._usage = LogUsage(self.limits, applied)

    def restart(self, applied: Index) -> None:
        super().restart(applied)
        self.count_usage_after(applied)
        self.cut_wanted = Index(0)
        self._with_archive.clear()

    @property
    def _retained(self) -> set[PartitionId]:
        assert self._group.state is not None, "a log without a state is not cut"
        return self._group.state.partitions.retained

    @property
    def _log_bytes_max(self) -> int:
        """The log is kept for change feeds and followers, so more partitions need more of it."""
        return self.limits.bytes_max * max(1, min(len(self._rows), LOG_FACTOR_MAX))

    def _needed_after(self) -> Index | None:
        """Keep the entries that voters lack, too, because a snapshot of all partitions takes long."""
        return self._needed_by_followers()

    def _surplus_upto(self) -> int:
        """Return the index up to which entries are cut even within `_log_bytes_max`.

        Followers, too, keep the long log for a replica that is down: one of them may lead when it returns.
        """
        raft = self._raft
        upto = super()._surplus_upto()
        if self._retained or not raft.down.isdisjoint(raft.configuration.members):
            return upto

        # No feed and no absent replica needs the long log, so it shrinks to the short one, or to what followers lack.
        sizes = list(raft.log.sizes(raft.log_start.index, raft.last.index))
        bytes_from_end = list(accumulate(reversed(sizes)))
        short_log_entries = 1 + bisect_left(bytes_from_end, self.limits.bytes_max // SHORT_LOG_SHARE)
        followers_have = [each.match for each in raft.followers()]
        return max(upto, min([raft.last.index - short_log_entries, *followers_have]))

    def cut(self, out: StepOutput, cut: Index, *, whole: bool = False) -> None:
        """Cut the log, as far as one step can archive the writes of quiet keyspaces.

        With `whole`, as on a full disk, nothing is archived and the cut is made at once.
        """
        state = self._group.state
        start = self._raft.log_start.index
        cut = min(max(cut, self.cut_wanted), self._raft.commit, self._raft.persisted)
        self.cut_wanted = Index(0)
        if state is None or cut <= start:
            return
        if self._retained and not (whole or self._are_oldest_entries_loaded()):
            self.cut_wanted = cut
            return

        if state.logged:
            self._usage.add(state.applied.index, state.pop_logged())

        # `unarchived` are the partitions whose writes before the cut go to no archive.
        if whole:
            unarchived = {each for each, row in self._rows.items() if row.storage_id != NO_DATA}
            for partition in unarchived if self._raft.log.damaged_upto <= start else ():
                self._group.archive.on_full_disk(partition, out.now.wall)
        else:
            skipped, has_quiet = self._usage.before_cut(start, cut, self._count_retained)
            if with_retention := set(filter(self._has_retention, skipped)):
                skipped -= with_retention
                has_quiet = True
            unarchived = {each for keyspace in skipped for each in self._stored_of(keyspace)}
            if not self._begin_archives(out.batch, unarchived):
                self.cut_wanted = cut
                return
            if has_quiet:
                archived, left_out = self._archive_quiet(out.batch, start, cut, unarchived)
                unarchived |= left_out
                if archived < cut:  # a later step archives the rest
                    self.cut_wanted = cut
                    cut = archived

        # An archive that ends before the cut would leave a gap in its partition's feed.
        self._with_archive -= unarchived
        for partition in sorted(unarchived):
            cut_position = None if whole else cut + self._group.offset_of(partition)
            self._group.archive.discard(out.batch, partition, unless_upto=cut_position)
        super().cut(out, cut)

    def _are_oldest_entries_loaded(self) -> bool:
        """Return whether the entries that one step may archive are in memory. If not, they are being loaded."""
        group = self._group
        first = log_key(group.id, Index(self._raft.log_start.index + 1))
        entries = Span(first, log_range(group.id)[1], ENTRIES_AT_ONCE, BYTES_AT_ONCE)
        return self._prefetcher.is_loaded(group, [entries], is_background=False)

    def _find_keyspace(self, keyspace: int) -> Keyspace | None:
        """Return a keyspace as this node's copy of the cluster's metadata has it; None if it is unknown there."""
        return self._group.changes.metadata.keyspaces.by_id(KeyspaceId(keyspace))

    def _has_retention(self, keyspace: int) -> bool:
        """Return whether the feed of a keyspace is kept, or may be so without this node's knowledge."""
        if self._group.archive.awaits_metadata and self._count_retained(keyspace):
            return True
        known = self._find_keyspace(keyspace)
        return known is not None and known.feed_retention is not None

    def _stored_of(self, keyspace: int) -> list[PartitionId]:
        """Return the partitions of a keyspace whose rows this group has."""
        known = self._find_keyspace(keyspace)
        candidates = self._rows if known is None else [each.id for each in known.partitions]
        rows = ((each, self._rows.get(each)) for each in candidates)
        return [each for each, row in rows if row and row.storage_id != NO_DATA and row.settings.keyspace == keyspace]

    def _count_retained(self, keyspace: int) -> int:
        """Return the number of a keyspace's partitions in this group; 0 if none retains its feed.

        All count if one has a retained feed, because `LogUsage` has the writes of all.
        """
        if self._find_keyspace(keyspace) is None:
            return LOG_FACTOR_MAX  # `_stored_of` would search all rows for each dropped keyspace
        if not self._retained:
            return 0
        stored = self._stored_of(keyspace)
        return 0 if self._retained.isdisjoint(stored) else len(stored)

    def _begin_archives(self, batch: DiskBatch, unarchived: set[PartitionId]) -> bool:
        """Give an empty archive to the next partitions that have lost theirs. Return whether none is left.

        Without it, the cut would end the cursors of a partition that has no writes in the log.
        """
        self._with_archive &= self._retained
        unknown = sorted(self._retained - self._with_archive - unarchived)
        for partition in unknown[:HEADERS_AT_ONCE]:
            start = self._group.log_start_of(partition) + self._group.offset_of(partition)
            self._group.archive.begin(batch, partition, start)
            self._with_archive.add(partition)
        return len(unknown) <= HEADERS_AT_ONCE

    def _archive_quiet(
        self, batch: DiskBatch, after: Index, upto: Index, skipped: set[PartitionId]
    ) -> tuple[Index, set[PartitionId]]:
        """Archive the first of the entries between two indexes.

        Return the index of the last one, and the partitions whose writes were left out: `skipped` or not retained.
        """
        retained = self._retained
        left_out: set[PartitionId] = set()

        def position_of(partition: PartitionId, index: Index) -> int | None:
            row = self._rows.get(partition)
            if row is None or row.storage_id == NO_DATA or index < row.adopted_at:
                return None
            if partition in skipped or partition not in retained:
                left_out.add(partition)
                return None
            return index + row.offset

        found, last = next_slice(self._group, after, upto, position_of)
        for partition, writes in found.items():
            start = self._group.log_start_of(partition) + self._group.offset_of(partition)
            self._group.archive.add(batch, partition, start, writes[-1].position, writes)
        return last, left_out
