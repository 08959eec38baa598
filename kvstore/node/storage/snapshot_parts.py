"""Rolling snapshots: their parts, the throttle of moves, and the recent writes of each partition.

`rolling_snapshot.py` reads the state. Its parts are instructions for the receiver, which may be executed twice:

    part := 0xC1 msgpack [[action, partition, [[bytes, bytes] ...]] ...]

A snapshot has only the state. Cursors of watches are older than that, so the receiver also gets what the log and the
feed archive (`storage/feed_archive.py`) have before the snapshot's mark, and puts it into its own archive. These parts
have cursors that begin with `HISTORY_CURSOR`:

    part := msgpack [[partition, after, [LoggedWrites ...]] ...]

Each item extends the history of a partition backwards, to all writes after the position `after`. The newest come first,
so that the limits cut off the oldest. A part without bytes withdraws the history, if the sender cannot continue it.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from enum import IntEnum
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec

from kvstore.core.errors import Corruption, MalformedFrame
from kvstore.core.ids import GroupId, Index, Millis
from kvstore.core.log_entries import Entry, shares_of
from kvstore.replication.raft.log import Log
from kvstore.storage.engine import DiskBatch
from kvstore.storage.feed_archive import FeedArchive, LoggedWrites

HISTORY_CURSOR: Final = b"\xffw"
ITEMS_TAG: Final = b"\xc1"
"""No MessagePack value begins with it."""
OWN_ROWS: Final = GroupId(0)
"""In place of a partition: the rows of the group itself."""
STATE_PER_HISTORY: Final = 64
PARTITION_BYTES_MIN: Final = 16 << 10
PARTITION_BYTES_MAX: Final = 1 << 20
"""The history that no running watch needs is this many times smaller than the state, within these limits."""
GROUP_BYTES_MAX: Final = 16 << 20
"""Limit for all history that moves. The receiver keeps it in memory until it installs the snapshot."""
WORK_PER_PART: Final = 256
"""Limit for the log entries or partitions that one step examines, which takes a few milliseconds."""
SKIPPING_SPEED: Final = 4
"""An entry without wanted writes counts as this many times smaller."""
ROW_BYTES: Final = 64
"""Counted for each entry in addition to its batches."""
CHUNKS_PER_S: Final = 128
"""A node serves no client while it reads a chunk. So those of a throttled move are small."""
PART_BYTES_MIN: Final = 16 << 10
PART_BYTES_FIRST: Final = 64 << 10
PART_BYTES_MAX: Final = 8 << 20
SENDING_MS: Final = 200
"""How much longer than an empty one a part should take."""

Extension = tuple[GroupId, int, list[LoggedWrites]]
_PARTS = msgspec.msgpack.Decoder(list[Extension])


class Action(IntEnum):
    """What the receiver does with the two strings of an item."""

    PUT = 0
    """Store a row: its name and its value."""
    DELETE = 1
    """Delete the rows from one name to before another one; if that is empty, to the end of the table."""
    BEGIN = 2
    """Add an empty partition. The second string is its row."""
    REMOVE = 3
    """Remove a partition."""


Item = tuple[Action, GroupId, bytes, bytes]
Section = tuple[Action, GroupId, list[tuple[bytes, bytes]]]
_SECTIONS = msgspec.msgpack.Decoder(list[Section])


def encode_items(items: list[Item]) -> bytes:
    sections = [(*head, [item[2:] for item in same]) for head, same in groupby(items, itemgetter(0, 1))]
    return ITEMS_TAG + msgspec.msgpack.encode(sections)


def decode_sections(part: bytes) -> list[Section]:
    """Raises MalformedFrame."""
    try:
        return _SECTIONS.decode(part[len(ITEMS_TAG) :])
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise MalformedFrame(f"not a part of a snapshot: {error}") from error


class LogSpan(NamedTuple):
    """Which entries of a group's log can have writes of a partition."""

    after: Index
    offset: int
    """An index plus this is the partition's position."""


class HistoryReader:
    """Reads the history of a group's partitions, part by part."""

    def __init__(
        self,
        group: GroupId,
        log: Log,
        upto: Index,
        spans: Mapping[GroupId, LogSpan],
        archive: FeedArchive,
        part_bytes: int,
        *,
        state_bytes: int,
        cursors: Mapping[GroupId, int],
    ) -> None:
        """`upto` is the mark of the snapshot. `cursors`: the oldest of running watches."""
        self._part_bytes, self._cursors = part_bytes, cursors
        share_bytes = state_bytes // STATE_PER_HISTORY // max(1, len(spans))
        self._share_bytes = min(PARTITION_BYTES_MAX, max(PARTITION_BYTES_MIN, share_bytes))
        self._group, self._spans, self._archive = group, spans, archive
        self._open = dict.fromkeys(spans)
        """The partitions whose history has not reached a limit."""
        self._sizes: Counter[GroupId] = Counter()
        self._size_bytes = 0
        self._work = self._read(log, upto)
        self._number, self._part = -1, (b"", False)

    @property
    def has_begun(self) -> bool:
        return self._number >= 0

    def part(self, number: int) -> tuple[bytes, bool] | None:
        """Return the next part or the last one again, and whether it ends the history; None for any other number."""
        if number == self._number + 1:
            self._number, self._part = number, self._next_part()
        return self._part if number == self._number else None

    def _next_part(self) -> tuple[bytes, bool]:
        items: list[Extension] = []
        examined_bytes = 0
        for count, (size_bytes, found) in enumerate(self._work, 1):
            items += found
            examined_bytes += size_bytes
            if count == WORK_PER_PART or examined_bytes >= self._part_bytes:
                return msgspec.msgpack.encode(items), False
        return msgspec.msgpack.encode(items), True

    def _read(self, log: Log, upto: Index) -> Iterator[tuple[int, list[Extension]]]:
        """Yield the bytes examined and the items found, for each entry and then for each partition."""
        while self._open and upto > log.start.index:  # the log may be cut meanwhile
            try:
                (entry,) = log.between(Index(upto - 1), upto)
            except Corruption:
                yield 0, [(each, self._position_of(each, upto), []) for each in self._open]
                return
            upto = Index(upto - 1)
            if entry.payload:
                found = self._in_entry(entry)
                yield len(entry.payload) // (1 if found else SKIPPING_SPEED), found
        for partition in list(self._open):
            while not self._archive.is_stored(partition):
                yield self._part_bytes, []  # ends the part; the disk has it by one of the next
            before = self._size_bytes
            found = [self._in_archive(partition, self._position_of(partition, upto))]
            yield self._size_bytes - before, found

    def _position_of(self, partition: GroupId, index: Index) -> int:
        """Return the position of a partition at an entry, or where the log begins for it if that is later."""
        after, offset = self._spans[partition]
        return max(after, index) + offset

    def _in_entry(self, entry: Entry) -> list[Extension]:
        def is_wanted(partition: GroupId) -> bool:
            return partition in self._open and entry.index > self._spans[partition].after

        first_stamp, shares = shares_of(entry.payload, self._group, is_wanted)
        by_partition: dict[GroupId, LoggedWrites] = {}
        for share in shares:
            position = entry.index + self._spans[share.partition].offset
            by_partition.setdefault(share.partition, LoggedWrites(position, first_stamp, [])).shares.append(share)
        found: list[Extension] = []
        for partition, writes in by_partition.items():
            if self._fits(partition, writes):
                found.append((partition, writes.position - 1, [writes]))
            else:
                found.append((partition, writes.position, []))
                del self._open[partition]
        return found

    def _in_archive(self, partition: GroupId, upto: int) -> Extension:
        if partition == self._group and self._archive.upto(partition) < upto:
            # a group with a single partition cuts its log without regard to the archive
            return partition, upto, []
        found: list[LoggedWrites] = []
        for after, writes in self._archive.read_back(partition, upto):
            if writes is None or not self._fits(partition, writes):
                return partition, after, found[::-1]
            found.append(writes)
        raise AssertionError("the last item has no writes")

    def _fits(self, partition: GroupId, writes: LoggedWrites) -> bool:
        """Count the writes if the limits allow them."""
        size = ROW_BYTES + sum(len(batch) for share in writes.shares for batch in share.batches)
        is_awaited = writes.position > self._cursors.get(partition, writes.position)
        if self._size_bytes + size > GROUP_BYTES_MAX:
            return False
        if self._sizes[partition] + size > self._share_bytes and not is_awaited:
            return False
        self._sizes[partition] += size
        self._size_bytes += size
        return True


class ReceivedHistory:
    """The history that has come with a snapshot."""

    def __init__(self) -> None:
        self._after: dict[GroupId, int] = {}
        self._newest_first: dict[GroupId, list[LoggedWrites]] = {}
        self.size_bytes = 0

    def add(self, part: bytes) -> None:
        """Raises MalformedFrame."""
        if not part:
            self._after, self._newest_first, self.size_bytes = {}, {}, 0
            return
        self.size_bytes += len(part)
        try:
            items = _PARTS.decode(part)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise MalformedFrame(f"not a part of the history in a snapshot: {error}") from error
        for partition, after, writes in items:
            self._after[partition] = after
            self._newest_first.setdefault(partition, []).extend(reversed(writes))

    def has(self, partition: GroupId) -> bool:
        return partition in self._after

    def begin_archive(self, batch: DiskBatch, archive: FeedArchive, partition: GroupId, upto: int) -> None:
        """Give a partition that has no archive one that ends at the position where its log begins."""
        writes = self._newest_first.get(partition, [])[::-1]
        archive.add(batch, partition, self._after.get(partition, upto), upto, writes)


class MoveThrottle:
    """Limits the bytes a second of all snapshots that a node sends to new replicas. Transfers take turns."""

    def __init__(self, bytes_per_s: int, burst_ms: int) -> None:
        """0 bytes a second: no limit. Delayed chunks are sent at ticks, so `burst_ms` has to cover their interval."""
        self._bytes_per_s, self._burst_ms = bytes_per_s, burst_ms
        self._paid_until = 0.0
        self.sent_bytes = 0

    def chunk_bytes(self, bytes_max: int, round_trip_ms: int = 0) -> int:
        """Return the size of chunks. One is sent in each round trip, so a distant receiver needs larger ones."""
        needed = max(self._bytes_per_s // CHUNKS_PER_S, self._bytes_per_s * round_trip_ms // 1000)
        return min(bytes_max, 1 + needed) if self._bytes_per_s else bytes_max

    def charge(self, now: Millis, size_bytes: int, free_bytes: int = 0) -> float:
        """Count a chunk, of which `free_bytes` are not limited. Return when its transfer may send the next one."""
        self.sent_bytes += size_bytes
        size_bytes = max(0, size_bytes - free_bytes)
        if self._bytes_per_s:
            self._paid_until = max(self._paid_until, now - self._burst_ms) + 1000 * size_bytes / self._bytes_per_s
        return self._paid_until


class PartSize:
    """The size of the parts of one snapshot. Heartbeats wait behind a part, so the link must take it quickly.

    A *delay* is the receiver's clock at the arrival of a part, less the sender's at its departure. The difference of
    two is that of their times on the link. A round trip would include the receiver's disk.
    """

    def __init__(self, bytes_max: int, delay_ms: int) -> None:
        """`delay_ms` is that of an empty part."""
        self._bytes_min, self._bytes_max = min(PART_BYTES_MIN, bytes_max), min(PART_BYTES_MAX, bytes_max)
        self._least_delay_ms = delay_ms
        self.bytes = min(PART_BYTES_FIRST, bytes_max)

    def on_reply(self, size_bytes: int, delay_ms: int) -> None:
        """Adapt the size to the time that the last part took."""
        if delay_ms < self._least_delay_ms or self.bytes == self._bytes_min:  # the clocks drift, or one has restarted
            self._least_delay_ms = delay_ms
        fitting = min(size_bytes, self.bytes) * SENDING_MS // max(1, delay_ms - self._least_delay_ms)
        self.bytes = min(max(fitting, self._bytes_min), 2 * self.bytes, self._bytes_max)
