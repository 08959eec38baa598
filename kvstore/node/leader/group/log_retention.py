"""Compaction of Raft logs, and the past writes of partitions, which watches read.

These are in the log of the group, and before that in the archive of the partition (`storage/feed_archive.py`).
Entries go to the archive when the log is cut, and before a hand-over. A keyspace that still fills a large part of the
log needs no archive. So the writes of the busiest keyspaces, which cause the cuts, are not written a second time.

Most keyspaces never have a reader of their past writes. So a shared group retains the feed of a partition only after
the entry `RetainFeeds`. Its leader proposes that for the first watch or backup of the keyspace, and returns no cursor
before it is committed. A cut archives no writes of other partitions. Hand-overs and snapshots may; such an archive
is discarded when a cut drops later writes. If the group retains no feed at all, its log is short, unless a replica lags
or is down.

Only the end of a log stays in memory. Followers and watches that lag more get its entries from the data file.
"""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING

from kvstore.core.errors import Corruption, FeedCompacted
from kvstore.core.ids import METADATA_GROUP, GroupId, Index, KeyspaceId
from kvstore.core.log_entries import Entry, shares_of
from kvstore.node.step_output import StepOutput
from kvstore.replication.raft.log import Log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import LoggedWrites
from kvstore.storage.group_metadata import NO_DATA

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup
    from kvstore.node.leader.group.shared_group import SharedGroup
    from kvstore.node.replicas.raft_group import RaftGroup

NEEDED_LOG_FACTOR = 4
"""For followers that are catching up, a log may exceed its limit of bytes by this factor."""
LOG_SHARES_MAX = 8
"""A group with several partitions keeps as many bytes of log as that many groups, but not of more than this."""
SHORT_LOG_SHARE = 2
"""A log that no feed or replica needs keeps the bytes of `LogLimits` divided by this, for a change of the leader."""
MEMORY_SHARE = 4
"""Flushed entries stay in memory up to the `LogLimits` divided by this."""
CUTS_PER_LOG = 16
"""Places where a log of the largest size may be cut after a start."""
ENTRIES_AT_ONCE = 256
SHARES_AT_ONCE = 1_000
BYTES_AT_ONCE = 1 << 20
"""Limits for the entries that one step archives, which takes some 10 ms. Each run of a batch becomes a share."""
HEADERS_AT_ONCE = 1_000
"""Partitions for which one step checks that they have an archive."""
FEW_KEYSPACES = 8
"""If a cut has the writes of more, examining its entries in steps is better than visiting all their partitions."""


class LogLimits:
    """How much of a flushed log is kept for followers that lag."""

    __slots__ = ("bytes_max", "entries_max")

    def __init__(self, entries_max: int, bytes_max: int) -> None:
        self.entries_max, self.bytes_max = entries_max, bytes_max


class LogCompaction:
    """Decides after each flush where the log of a group is cut."""

    def __init__(self, group: "RaftGroup", limits: LogLimits) -> None:
        self._group, self._raft, self.limits = group, group.raft, limits
        self.is_log_needed = False
        """Whether the last compaction left more than the limits allow, for a follower."""
        self.appended_bytes = 0
        self._sizes: list[tuple[Index, int]] = []
        """(flushed index, bytes appended until then): where the log may be cut, and how much would remain."""
        self._evictable = Index(0)
        self._count_loaded_entries()

    def _count_loaded_entries(self) -> None:
        """Count the log of earlier processes. Some of its entries may not be flushed yet."""
        counted = 0
        for entry in self._raft.log.entries:
            self.appended_bytes += len(entry.payload)
            if self.appended_bytes - counted >= self.limits.bytes_max // CUTS_PER_LOG:
                counted = self.appended_bytes
                self._sizes.append((entry.index, counted))

    def on_flushed(self, out: StepOutput, flushed: Index) -> None:
        self._sizes.append((flushed, self.appended_bytes))
        self.compact(out)
        self.evict(out)

    def evict(self, out: StepOutput) -> None:
        """Drop older entries from memory once the data file has them, and cut off those that it has lost."""
        log, state, limits = self._raft.log, self._group.state, self.limits
        assert state is not None, "it tells what is flushed"
        if log.damaged_upto > log.start.index:
            problem = f"the log was damaged on disk, and is cut after entry {log.damaged_upto}"
            out.damaged.append((self._group.group, problem))
            self.cut(out, log.damaged_upto, whole=True)
        # After a start, the entries are committed once more.
        evictable = min(state.flushed.index, self._raft.commit, self._raft.persisted)
        if evictable != self._evictable:
            self._evictable = evictable
            log.evict(evictable, limits.entries_max // MEMORY_SHARE, limits.bytes_max // MEMORY_SHARE)

    def restart(self, applied: Index) -> None:
        """Handle that a snapshot has replaced the state and the log."""
        self._sizes.clear()

    @property
    def _log_bytes_max(self) -> int:
        return self.limits.bytes_max

    @property
    def entries_kept(self) -> int:
        """About how many entries the limits allow, if they are as large as the recent ones."""
        index, appended = self._sizes[0] if self._sizes else (0, self.appended_bytes)
        entries, size = self._raft.last.index - index, self.appended_bytes - appended
        if entries <= 0 or size <= 0:
            return self.limits.entries_max
        return min(self.limits.entries_max, self._log_bytes_max * entries // size)

    def _needed_after(self) -> Index | None:
        """Return the index after which followers that are catching up need the log; None: the limits alone count."""
        learners = self._raft.configuration.learners if self._group.group != METADATA_GROUP else ()
        return self._needed_by_followers() if learners else None

    def _needed_by_followers(self) -> Index | None:
        """A snapshot is of no use if the log is cut beyond it meanwhile."""
        marks = [mark.index for mark in self._group.snapshot_marks]
        start = self._raft.log_start.index
        matches = [each.match for each in self._raft.followers() if not each.down and each.match >= start]
        return min(marks + matches, default=None)

    def _surplus_upto(self) -> int:
        """Return the index up to which entries are cut even within `_log_bytes_max`."""
        return self._raft.last.index - self.limits.entries_max

    def compact(self, out: StepOutput, *, whole: bool = False) -> None:
        """Cut the log, but leave as much as the limits allow; `whole`: leave only what is not flushed."""
        assert self._group.state is not None, "there is a state: it was just flushed"
        flushed = self._group.state.flushed.index
        cut = flushed if whole else min(flushed, self._surplus_upto())
        needed = None if whole else self._needed_after()
        self.is_log_needed = needed is not None and needed < cut
        if needed is not None:
            cut = min(cut, needed)
        while self._sizes:
            index, appended = self._sizes[0]
            factor = NEEDED_LOG_FACTOR if needed is not None and index > needed else 1
            if index > flushed or (index > cut and self.appended_bytes - appended <= factor * self._log_bytes_max):
                break
            cut = max(cut, self._sizes.pop(0)[0])
        self.cut(out, Index(cut), whole=whole)

    def cut(self, out: StepOutput, cut: Index, *, whole: bool = False) -> None:
        self._group.cut_log(out, cut)


class SharedLogCompaction(LogCompaction):
    """Also archives the writes of quiet keyspaces, in a group that carries many partitions."""

    _group: "SharedGroup"

    def __init__(self, group: "SharedGroup", limits: LogLimits, applied: Index) -> None:
        super().__init__(group, limits)
        self._rows, self._usage = group.rows, LogUsage(limits, applied)
        self.cut_wanted = Index(0)
        """Where the log is cut as soon as the archive has the entries."""
        self._with_archive: set[GroupId] = set()
        """Partitions with a retained feed that are known to have an archive."""

    def restart(self, applied: Index) -> None:
        super().restart(applied)
        self._usage, self.cut_wanted = LogUsage(self.limits, applied), Index(0)
        self._with_archive.clear()

    @property
    def _retained(self) -> set[GroupId]:
        assert self._group.state is not None, "a log without a state is not cut"
        return self._group.state.partitions.retained

    @property
    def _log_bytes_max(self) -> int:
        """The log is kept for change feeds and followers, so more partitions need more of it."""
        return self.limits.bytes_max * max(1, min(len(self._rows), LOG_SHARES_MAX))

    def _needed_after(self) -> Index | None:
        """A snapshot of all partitions takes long, also for a voter."""
        return self._needed_by_followers()

    def _surplus_upto(self) -> int:
        """Followers, too, keep the long log for a replica that is down: one of them may lead when it returns."""
        raft, upto = self._raft, super()._surplus_upto()
        if self._retained or not raft.down.isdisjoint(raft.configuration.members):
            return upto
        newest_first = reversed([*raft.log.sizes(raft.log_start.index, raft.last.index)])
        kept = 1 + bisect_left([*accumulate(newest_first)], self.limits.bytes_max // SHORT_LOG_SHARE)
        return max(upto, min([raft.last.index - kept, *(each.match for each in raft.followers())]))

    def cut(self, out: StepOutput, cut: Index, *, whole: bool = False) -> None:
        """Cut the log, as far as one step can archive the writes of quiet keyspaces. A full disk gets no archives."""
        state, start = self._group.state, self._raft.log_start.index
        cut, self.cut_wanted = min(max(cut, self.cut_wanted), self._raft.commit, self._raft.persisted), Index(0)
        if state is None or cut <= start:
            return
        if state.logged:
            self._usage.add(state.applied.index, state.logged)
            state.logged.clear()
        if whole:
            unarchived = {each for each, row in self._rows.items() if row.data_id != NO_DATA}
        else:
            skipped, has_quiet = self._usage.before_cut(start, cut, self._count_retained)
            unarchived = {each for keyspace in skipped for each in self._stored_of(keyspace)}
            if not self._begin_archives(out.batch, unarchived):
                self.cut_wanted = cut
                return
            if has_quiet:
                archived, left_out = self._archive_quiet(out.batch, start, cut, unarchived)
                unarchived |= left_out
                if archived < cut:
                    cut, self.cut_wanted = archived, cut
        self._with_archive -= unarchived
        for partition in sorted(unarchived):
            self._group.archive.discard(
                out.batch, partition, unless_upto=None if whole else cut + self._group.offset_of(partition)
            )
        super().cut(out, cut)

    def _stored_of(self, keyspace: int) -> list[GroupId]:
        """Return the partitions of a keyspace whose rows this group has."""
        known = self._group.changes.metadata.keyspaces.by_id(KeyspaceId(keyspace))
        numbers = self._rows if known is None else [each.group for each in known.partitions]
        rows = ((each, self._rows.get(each)) for each in numbers)
        return [each for each, row in rows if row and row.data_id != NO_DATA and row.settings.keyspace == keyspace]

    def _count_retained(self, keyspace: int) -> int:
        """All its partitions count if one has a retained feed, because `LogUsage` has the writes of all."""
        if self._group.changes.metadata.keyspaces.by_id(KeyspaceId(keyspace)) is None:
            return LOG_SHARES_MAX  # `_stored_of` would search all rows for each dropped keyspace
        if not self._retained:
            return 0
        stored = self._stored_of(keyspace)
        return 0 if self._retained.isdisjoint(stored) else len(stored)

    def _begin_archives(self, batch: DiskBatch, unarchived: set[GroupId]) -> bool:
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
        self, batch: DiskBatch, after: Index, upto: Index, skipped: set[GroupId]
    ) -> tuple[Index, set[GroupId]]:
        """Archive the first of the entries between two indexes.

        Return the index of the last one, and the partitions whose writes were left out: `skipped` or not retained.
        """
        retained = self._retained
        left_out: set[GroupId] = set()

        def position_of(partition: GroupId, index: Index) -> int | None:
            row = self._rows.get(partition)
            if row is None or row.data_id == NO_DATA or index < row.adopted_at:
                return None
            if partition in skipped or partition not in retained:
                left_out.add(partition)
                return None
            return index + row.offset

        found, last = _next_piece(self._group, after, upto, position_of)
        for partition, writes in found.items():
            start = self._group.log_start_of(partition) + self._group.offset_of(partition)
            self._group.archive.add(batch, partition, start, writes[-1].position, writes)
        return last, left_out


class LogUsage:
    """The shares and bytes that each keyspace has in the log of one group. They are counted after each flush.

    Entries from before the opening of the state are not counted, so their keyspaces only get archives sooner.
    """

    def __init__(self, limits: LogLimits, applied: Index) -> None:
        self._limits = limits
        self._unknown_until = self._counted_after = applied
        self._flushes: deque[tuple[Index, Counter[int], Counter[int]]] = deque()
        self._shares: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()
        self._being_cut: deque[tuple[Index, set[int]]] = deque()
        """Flushes that no longer count, and their keyspaces, until the log begins after them."""

    def add(self, upto: Index, logged: Mapping[int, list[int]]) -> None:
        """Count the shares and bytes that were applied for each keyspace since the last call."""
        shares = Counter({keyspace: counts[0] for keyspace, counts in logged.items()})
        sizes = Counter({keyspace: counts[1] for keyspace, counts in logged.items()})
        self._flushes.append((upto, shares, sizes))
        self._shares += shares
        self._bytes += sizes

    def before_cut(self, start: Index, cut: Index, partitions: Callable[[int], int]) -> tuple[set[int], bool]:
        """Return the keyspaces that need no archive, and whether any other has entries before the cut.

        These keep enough of the log after it. `partitions` returns for how many partitions a keyspace needs log.
        """
        while self._flushes and self._counted_after < cut:
            self._counted_after, shares, sizes = self._flushes.popleft()
            self._shares -= shares
            self._bytes -= sizes
            self._being_cut.append((self._counted_after, set(shares)))
        while self._being_cut and self._being_cut[0][0] <= start:
            self._being_cut.popleft()
        cut_from = {keyspace for _, keyspaces in self._being_cut for keyspace in keyspaces}
        candidates = {keyspace for keyspace in self._shares if self._keeps_enough(keyspace, 1)}
        if len(cut_from) <= FEW_KEYSPACES:
            candidates |= cut_from
        skipped = {keyspace for keyspace in candidates if self._keeps_enough(keyspace, partitions(keyspace))}
        return skipped, start < self._unknown_until or not cut_from <= skipped

    def _keeps_enough(self, keyspace: int, partitions: int) -> bool:
        """Return whether it keeps half of what its partitions would have in logs of their own."""
        logs = min(partitions, LOG_SHARES_MAX)
        shares, size = self._shares[keyspace], self._bytes[keyspace]
        return 2 * shares >= logs * self._limits.entries_max or 2 * size >= logs * self._limits.bytes_max


def _next_entries(log: Log, after: Index, upto: Index) -> tuple[Entry, ...]:
    """Return the entries for one step; none if they are damaged, until `LogCompaction.evict` has cut them off."""
    try:
        return log.batch_after(after, BYTES_AT_ONCE, min(upto - after, ENTRIES_AT_ONCE))[0] if after < upto else ()
    except Corruption:
        return ()


def _next_piece(
    group: "PartitionGroup", after: Index, upto: Index, position_of: Callable[[GroupId, Index], int | None]
) -> tuple[dict[GroupId, list[LoggedWrites]], Index]:
    """Return the writes in as many entries between two indexes as one step may archive, and the last of these indexes.

    `position_of` returns None for partitions that are to be left out.
    """

    def has_position(index: Index, partition: GroupId) -> bool:
        return position_of(partition, index) is not None

    found: dict[GroupId, list[LoggedWrites]] = {}
    last, share_count = after, 0
    for entry in _next_entries(group.raft.log, after, upto):
        if share_count >= SHARES_AT_ONCE:
            break
        last = entry.index
        if not entry.payload:
            continue
        first_stamp, shares = shares_of(entry.payload, group.group, partial(has_position, entry.index))
        share_count += len(shares)
        for share in shares:
            position = position_of(share.partition, entry.index)
            assert position is not None, "the others were left out"
            writes = found.setdefault(share.partition, [])
            if writes and writes[-1].position == position:
                writes[-1].shares.append(share)
            else:
                writes.append(LoggedWrites(position, first_stamp, [share]))
    return found, last


def archive_next_piece(batch: DiskBatch, group: "PartitionGroup", partition: GroupId, upto: int) -> bool:
    """Add the next writes of a partition to its archive. Return whether it has all up to an applied position."""
    offset, start = group.offset_of(partition), group.log_start_of(partition)
    if not group.carries_partitions:  # such a group cuts its log without regard to the archive
        group.archive.discard(batch, partition, unless_upto=start)
    after = Index(max(start, group.archive.upto(partition) - offset))
    state = group.state_of(partition)
    changed = upto if state is None else min(upto, state.last_change)  # later entries have nothing of this partition
    found, last = _next_piece(
        group, after, Index(max(after, changed - offset)), lambda each, at: at + offset if each == partition else None
    )
    end = max(last + offset, upto) if last + offset >= changed else last + offset
    group.archive.add(batch, partition, start + offset, end, found.get(partition, ()))
    return end >= upto


def archived_writes_after(group: "PartitionGroup", partition: GroupId, position: int) -> Iterator[LoggedWrites]:
    """Yield the writes of a partition between a position and the start of the log. Raises FeedCompacted or NotReady."""
    offset, start = group.offset_of(partition), group.log_start_of(partition)
    if position < start + offset:
        if not group.carries_partitions and group.archive.upto(partition) < start:  # left by a cancelled hand-over
            raise FeedCompacted(f"the log begins after entry {start}; the cursor is at {position}")
        yield from group.archive.read(partition, position, start + offset)
