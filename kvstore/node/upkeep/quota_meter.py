"""Measures keyspaces: all the time those with a quota, and the others on request (`status/sizes.py`).

Each node reads the current values of its own replicas in passes, a part at each heartbeat. Keys are hashed, so these
replicas show the size of the other partitions, too. A pass can take minutes, and clients can write faster than it
reads, so the meter also counts what each flush adds and replaces. The next pass corrects for all other changes, such as
snapshots. With hash tags the partitions can differ in size, so the nodes exchange what they measure
(`quota_reports.py`). They also do so in a leaderless keyspace with transactions, because nodes without a replica admit
its commits.

Expired values do not count: they stay as long as old versions, or until all replicas are up. Neither do tombstones,
which stay as long: deletes would make no room while a replica is down.

Counting a flush takes a read for each of its rows, so a keyspace without a quota is spared that. Its flushes only make
the last pass outdated (`size_reading.py`), and a request for its size then begins another one.

The node calls `on_heartbeat`, `on_flush` and `on_report`. `WriteAdmission` compares `size_of` with the quota.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from heapq import heappop, heappush
from operator import add, itemgetter
from typing import Final, NamedTuple

from kvstore.clocks.causality import fully_expired_at
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, KeyspaceId, Millis, NodeId, PartitionId
from kvstore.data_model.watch_groups import WATCH_GROUPS, quota_of
from kvstore.node.leader.rows.row_format import expiry_of, is_tombstone
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.cluster_requests import QuotaReport
from kvstore.node.step.output import StepOutput
from kvstore.node.storage.row_sizes import SCAN_ROWS, TableScan, continue_pass
from kvstore.node.upkeep.group_shares import SHARES_IN_QUOTA, ShareSizes
from kvstore.node.upkeep.quota_reports import REPORT_INTERVAL_MS, ReportedSizes
from kvstore.node.upkeep.replica_condition import counted_partitions, is_being_flushed, unflushed_for_ms
from kvstore.node.upkeep.size_reading import SizeReading
from kvstore.partitioning.keyspace_table import NO_KEYSPACES
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.storage.checksummed import CHECKSUM_BYTES
from kvstore.storage.engine import DiskBatch, Engine, Row
from kvstore.storage.keys import VALUE, value_prefix

PAUSE_MS: Final = 1_000
"""Between the end of a keyspace's pass and its next one."""
EXPIRY_BITS: Final = 6
"""Significant bits of the time until a value expires. Rounding it down keeps the number of sums small."""
_LONG_AGO: Final = 1
"""The expiry of a tombstone."""
_PREFIX_BYTES: Final = len(value_prefix(0))
_KEY: Final = itemgetter(0)
_ROW: Final = itemgetter(1)
_PREFIX: Final = itemgetter(slice(_PREFIX_BYTES))


class RowBytes:
    """The size of rows, summed by the time at which they expire, and by their `shares` if the keyspace has such.

    >>> rows = RowBytes(Millis(1_000))
    >>> rows.add(b"lasting", 100, expires=0)
    >>> rows.add(b"expiring", 20, expires=3_000)
    >>> rows.at(Millis(2_000)), rows.at(Millis(3_000))
    (120, 100)
    """

    def __init__(self, wall: Millis, shares: ShareSizes | None = None) -> None:
        self.shares = shares
        """A row that expires leaves its share only with the next pass."""
        self._began = wall
        self._total = 0
        self._expiring: defaultdict[int, int] = defaultdict(int)
        self._expiry_heap: list[int] = []

    def add(self, key: bytes, size_bytes: int, expires: int) -> None:
        """Add a row, or remove one with a negative size. `expires` is 0 if it does not."""
        if self.shares is not None and not 0 < expires <= self._began:
            self.shares.add(key[_PREFIX_BYTES:], size_bytes)

        if not expires:
            self._total += size_bytes
        elif (left_ms := expires - self._began) > 0:
            shift = max(0, left_ms.bit_length() - EXPIRY_BITS)
            rounded = self._began + (left_ms >> shift << shift)
            if rounded not in self._expiring:
                heappush(self._expiry_heap, rounded)
            self._expiring[rounded] += size_bytes
            self._total += size_bytes

    def at(self, wall: Millis) -> int:
        """Forget the rows that have expired, and return the size of the others."""
        while self._expiry_heap and self._expiry_heap[0] <= wall:
            self._total -= self._expiring.pop(heappop(self._expiry_heap))
        return self._total


class ReplicaSize:
    """The size of one partition's rows on this node, from the beginning of a pass to that of the next."""

    def __init__(
        self, scan: TableScan, mode: str, wall: Millis, before: "ReplicaSize | None", shares: ShareSizes | None
    ) -> None:
        self.scan = scan
        self.is_measured: bool = before is not None
        """Whether a pass has ended. Until then, the size may be too small."""
        self._mode = mode
        self._last_pass: RowBytes = RowBytes(wall) if before is None else before._last_pass
        """The result of the last complete pass, and all changes since."""
        self._this_pass = RowBytes(wall, shares)
        """The rows that the pass in progress has read, or will not read."""

    def end_pass(self) -> None:
        self._last_pass = self._this_pass
        self.is_measured = True

    def on_read(self, key: bytes, row: bytes) -> None:
        self._this_pass.add(key, len(key) + len(row), self._expiry_of(row))

    def on_flushed(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        is_in_pass = self._this_pass is not self._last_pass  # `end_pass` makes them one object
        is_missed_by_pass = is_in_pass and not self.scan.will_read(key)
        for sign, row in ((-1, before), (1, after)):
            if row is not None:
                size_bytes = sign * (len(key) + len(row))
                expires = self._expiry_of(row)
                self._last_pass.add(key, size_bytes, expires)
                if is_missed_by_pass:
                    self._this_pass.add(key, size_bytes, expires)

    def at(self, wall: Millis) -> int:
        return max(self._last_pass.at(wall), self._this_pass.at(wall))

    def share_at(self, key: bytes) -> int:
        """Return the size of the share that has this key of `watch-groups`."""
        passes = (self._last_pass, self._this_pass)
        return max((each.shares.size_at(key) for each in passes if each.shares is not None), default=0)

    def measured_at(self, wall: Millis) -> int:
        """Return the size without the pass in progress."""
        return self._last_pass.at(wall)

    def _expiry_of(self, row: bytes) -> int:
        if self._mode == "leader":
            return _LONG_AGO if is_tombstone(row) else expiry_of(row)
        try:
            expires = fully_expired_at(decode(row[CHECKSUM_BYTES:]))
        except Corruption:
            return 0
        if expires is None:
            return 0
        return max(expires, _LONG_AGO)


class KeyspaceSize:
    """What this node knows about the size of one keyspace."""

    def __init__(self, keyspace: Keyspace, inherited_bytes: int) -> None:
        self.keyspace = keyspace
        self.inherited_bytes = inherited_bytes
        """The size of one copy before a split. It counts until the new partitions are measured."""
        self.replicas: dict[PartitionId, ReplicaSize] = {}
        """The partitions of the latest pass."""
        self.prefixes: dict[bytes, PartitionId] = {}
        """The prefixes of their rows."""
        self.reported = ReportedSizes()

        self.has_quota = _has_quota(keyspace)
        self.last_reading: SizeReading | None = None
        """That of the last pass that has ended."""
        self.is_being_read = False
        """Whether a pass is in progress. With a quota that includes the pause before the next one."""
        self.ended_at = Millis(0)
        self.pass_ms = 0
        """The end and the duration of that pass."""

    def measured(self, storage_ids: Mapping[PartitionId, int | None], wall: Millis) -> dict[PartitionId, int | None]:
        """Return the size of each of these replicas; None unless the last pass has read it."""
        read = {} if self.last_reading is None else self.last_reading.storage_ids
        sizes: dict[PartitionId, int | None] = dict.fromkeys(storage_ids)
        for partition, replica in self.replicas.items():
            if replica.is_measured and partition in read and read[partition] == storage_ids.get(partition):
                sizes[partition] = replica.measured_at(wall)
        return sizes

    def is_current(self, storage_ids: Mapping[PartitionId, int | None], wall: Millis) -> bool:
        """Return whether `measured` has all of these replicas that have rows, and is right for those on disk."""
        sizes = self.measured(storage_ids, wall)
        if self.last_reading is None or any(sizes[each] is None for each in sizes if storage_ids[each] is not None):
            return False
        return self.has_quota or (not self.is_being_read and self.last_reading.holds(self.live_bytes(wall)))

    def live_bytes(self, wall: Millis) -> int:
        return sum(replica.measured_at(wall) for replica in self.replicas.values())

    def end_pass(self) -> None:
        lacks_reports = self.keyspace.may_be_uneven and len(self.reported.by_partition) < len(self.keyspace.partitions)
        if (self.replicas or len(self.reported.by_partition) == len(self.keyspace.partitions)) and not lacks_reports:
            self.inherited_bytes = 0

    def to_report(self, wall: Millis) -> dict[PartitionId, int]:
        """Return the sizes of this node's partitions. An incomplete one must not replace the inherited size."""
        return {
            partition: replica.at(wall)
            for partition, replica in self.replicas.items()
            if replica.is_measured or not self.inherited_bytes
        }

    def of_one_copy(self, wall: Millis) -> int:
        """Add up the reports, or extrapolate from this node's partitions to all."""
        if self.keyspace.may_be_uneven or not self.replicas:
            measured_bytes = sum(self.reported.by_partition.values())
        else:
            own_bytes = sum(replica.at(wall) for replica in self.replicas.values())
            measured_bytes = own_bytes * len(self.keyspace.partitions) // len(self.replicas)
        return max(self.inherited_bytes, measured_bytes)


def _has_quota(keyspace: Keyspace) -> bool:
    return bool(quota_of(keyspace.name, keyspace.settings.quota_bytes))


def _largest(rows: list[Row]) -> int:
    return max(map(add, map(len, map(_KEY, rows)), map(len, map(_ROW, rows))), default=0)


Notify = Callable[[StepOutput, QuotaReport, NodeId], None]
Pass = Iterator[tuple[int, int]]
"""Yields the rows and the bytes that each part has read."""


class _Pause(NamedTuple):
    until: int
    size: KeyspaceSize


class QuotaMeter:
    """Reads nothing while no keyspace has a quota, and no size is requested."""

    def __init__(
        self, engine: Engine, replicas: Replicas, liveness: Liveness, notify: Notify, flush_interval_ms: int
    ) -> None:
        self._flush_interval_ms = flush_interval_ms
        self._engine = engine
        self._replicas = replicas
        self._liveness = liveness
        self._notify = notify
        self._report_at = Millis(0)
        self.used_bytes: dict[KeyspaceId, int] = {}
        """The size of one copy of each keyspace that has a quota, and a replica on this node."""
        self._known = NO_KEYSPACES
        self._sizes: dict[KeyspaceId, KeyspaceSize] = {}
        """The keyspaces with a quota."""
        self._by_prefix: dict[bytes, KeyspaceSize] = {}
        self._requested: dict[KeyspaceId, KeyspaceSize] = {}
        """The other keyspaces whose size was ever requested."""
        self._readings: dict[bytes, SizeReading] = {}
        """Their latest readings, by the prefixes of their rows."""
        self._passes: deque[tuple[KeyspaceSize, Pass]] = deque()
        """The passes in progress. They take turns, so that a large keyspace does not delay the others."""
        self._pausing: deque[_Pause] = deque()
        """The keyspaces that wait for their next pass."""
        self._changed: dict[KeyspaceSize, None] = {}
        self._now = Instant(Millis(0), Millis(0))

    def on_heartbeat(self, out: StepOutput) -> None:
        now = self._now = out.now
        if self._replicas.metadata.keyspaces is not self._known:
            self._follow_keyspaces()
        while self._pausing and self._pausing[0].until <= now.monotonic:
            size = self._pausing.popleft().size
            self._passes.append((size, self._measure(size)))
        if self._passes:
            continue_pass(self._take_turns())
        if now.monotonic >= self._report_at:
            self._report_at = Millis(now.monotonic + REPORT_INTERVAL_MS)
            self._exchange_reports(out)
        self._publish()

    def follow(self, keyspace: Keyspace) -> KeyspaceSize:
        """Return what is known about a keyspace of the metadata, and keep that from now on."""
        if self._replicas.metadata.keyspaces is not self._known:
            self._follow_keyspaces()
        if (size := self._size_by_id(keyspace.id)) is None:
            size = self._requested[keyspace.id] = KeyspaceSize(keyspace, inherited_bytes=0)
        return size

    def begin_pass(self, size: KeyspaceSize) -> None:
        """Begin a pass, unless one is in progress."""
        if not size.is_being_read:
            size.is_being_read = True
            self._passes.append((size, self._measure(size)))

    def read(self, now: Instant) -> None:
        """Continue the passes as far as a heartbeat does."""
        self._now = now
        continue_pass(self._take_turns())

    def on_report(self, now: Millis, report: QuotaReport) -> None:
        for keyspace, sizes in report.sizes.items():
            if keyspace in self._sizes:
                self._sizes[keyspace].reported.add(now, report.sender, sizes)

    def on_flush(self, batch: DiskBatch) -> None:
        """Count the changes of a flush's batch that is not on disk yet. All earlier batches must be on disk."""
        if self._readings:
            self._age_readings(batch)
        by_prefix = self._by_prefix
        if not by_prefix:
            return
        rows = {key: row for key, row, _ in batch.operations if key[:_PREFIX_BYTES] in by_prefix}
        with suppress(Corruption):  # the scrubber handles damage
            for (key, after), before in zip(rows.items(), self._engine.get_many(list(rows)), strict=True):
                prefix = key[:_PREFIX_BYTES]
                size = by_prefix[prefix]
                size.replicas[size.prefixes[prefix]].on_flushed(key, before, after)
                self._changed[size] = None
        self._publish()

    def _age_readings(self, batch: DiskBatch) -> None:
        """Tell the readings of keyspaces without a quota how many rows a flush changes. No bytecode runs for a row."""
        operations = batch.operations
        rows_by_prefix = Counter(map(_PREFIX, map(_KEY, operations)))
        if prefixes := [prefix for prefix in rows_by_prefix if prefix in self._readings]:
            largest_key_bytes = max(map(len, map(_KEY, operations)))
            largest_bytes = largest_key_bytes + max(map(len, filter(None, map(_ROW, operations))), default=0)
            for prefix in prefixes:
                self._readings[prefix].on_flushed(rows_by_prefix[prefix], largest_bytes)

    def size_of(self, keyspace: Keyspace) -> int:
        """Return its `used_bytes`, or 0. From a split until the next heartbeat, they are under its former id."""
        if keyspace.ancestors and keyspace.id not in self.used_bytes:
            return self.used_bytes.get(keyspace.ancestors[-1].id, 0)
        return self.used_bytes.get(keyspace.id, 0)

    def has_room_in_share(self, keyspace: Keyspace, key: bytes) -> bool:
        """Return whether a key may be written beyond the quota, because its share is small (`group_shares.py`)."""
        size = self._sizes.get(keyspace.id)
        if keyspace.name != WATCH_GROUPS or size is None or not size.replicas:
            return False

        own_bytes = sum(replica.share_at(key) for replica in size.replicas.values())
        share_bytes = own_bytes * len(keyspace.partitions) // len(size.replicas)
        return share_bytes * SHARES_IN_QUOTA < quota_of(keyspace.name, keyspace.settings.quota_bytes)

    def usage(self) -> dict[str, tuple[int, int]]:
        """Return the size and the quota of each measured keyspace, by its name."""
        measured = ((self._sizes[number].keyspace, used) for number, used in self.used_bytes.items())
        return {each.name: (used, quota_of(each.name, each.settings.quota_bytes)) for each, used in measured}

    def _follow_keyspaces(self) -> None:
        keyspaces = self._replicas.metadata.keyspaces
        used_before = dict(self.used_bytes)

        # A keyspace has no quota any more, or keeps one, or has got one.
        for before, after in keyspaces.changes_since(self._known):
            if before is not None and (after is None or _has_quota(after)) and before.id in self._requested:
                self._stop_counting(self._requested.pop(before.id))

            if after is None or not _has_quota(after):
                if before is not None and before.id in self._sizes:
                    size = self._sizes.pop(before.id)
                    self._stop_counting(size)
                    self._changed.pop(size, None)
                    self.used_bytes.pop(before.id, None)
                if after is not None and after.id in self._requested:
                    self._requested[after.id].keyspace = after
            elif after.id in self._sizes:
                self._sizes[after.id].keyspace = after
            else:
                # After a split, the size of the parent counts until the first pass ends.
                inherited_bytes = sum(used_before.get(ancestor.id, 0) for ancestor in after.ancestors)
                size = self._sizes[after.id] = KeyspaceSize(after, inherited_bytes)
                self._changed[size] = None
                self.begin_pass(size)

        self._known = keyspaces

    def _size_by_id(self, keyspace: KeyspaceId) -> KeyspaceSize | None:
        return self._sizes.get(keyspace) or self._requested.get(keyspace)

    def _take_turns(self) -> Pass:
        while self._passes:
            size, parts = turn = self._passes.popleft()
            if self._size_by_id(size.keyspace.id) is not size:
                continue  # it was dropped, or has got or lost its quota
            part = next(parts, None)
            if size.has_quota:
                self._changed[size] = None

            if part is not None:
                self._passes.append(turn)
                yield part
            elif size.has_quota:
                self._pausing.append(_Pause(self._now.monotonic + PAUSE_MS, size))
            else:
                size.is_being_read = False

    def _measure(self, size: KeyspaceSize) -> Pass:
        """Read all replicas of a keyspace on this node. Yield the rows and bytes that each part has cost."""
        mode = size.keyspace.settings.mode
        began = self._now.monotonic
        counted = counted_partitions(self._replicas, self._liveness.identity.me, size.keyspace)
        storage_ids = {}
        replicas = {}
        prefixes = {}
        for partition_id in (partition.id for partition in size.keyspace.partitions):
            if (storage_id := self._replicas.storage_id_of(partition_id)) is not None:
                scan = TableScan(self._engine, VALUE, storage_id)
                shares = ShareSizes(self._replicas.metadata) if size.keyspace.name == WATCH_GROUPS else None
                before = size.replicas.get(partition_id)
                replicas[partition_id] = ReplicaSize(scan, mode, self._now.wall, before, shares)
                prefixes[value_prefix(storage_id)] = partition_id
                if counted.get(partition_id) == storage_id:
                    storage_ids[partition_id] = storage_id
            yield 1, 0  # finding a partition costs as much as reading a row

        # From here on, flushes are counted for the new replicas.
        self._stop_counting(size)
        size.replicas = replicas
        size.prefixes = prefixes
        reading = self._begin_reading(storage_ids)
        if size.has_quota:
            self._by_prefix |= dict.fromkeys(prefixes, size)
        else:
            self._readings |= dict.fromkeys(prefixes, reading)

        for replica in replicas.values():
            for rows, size_bytes in replica.scan:
                for key, row in rows:
                    replica.on_read(key, row)
                reading.on_read(len(rows), size_bytes, _largest(rows))
                yield SCAN_ROWS + len(rows), size_bytes
            replica.end_pass()
        size.end_pass()

        reading.live_bytes = size.live_bytes(self._now.wall)
        size.last_reading = reading
        size.ended_at = self._now.monotonic
        size.pass_ms = size.ended_at - began

    def _begin_reading(self, storage_ids: dict[PartitionId, int]) -> SizeReading:
        now = self._now.monotonic
        unflushed_ms = unflushed_for_ms(self._replicas, storage_ids, now, self._flush_interval_ms)
        as_of = Millis(now - max(unflushed_ms.values(), default=0))
        may_lack_rows = any(is_being_flushed(self._replicas, partition) for partition in unflushed_ms)
        return SizeReading(storage_ids, as_of, may_lack_rows=may_lack_rows)

    def _stop_counting(self, size: KeyspaceSize) -> None:
        for prefix in size.prefixes:
            self._by_prefix.pop(prefix, None)
            self._readings.pop(prefix, None)

    def _exchange_reports(self, out: StepOutput) -> None:
        """Send this node's sizes to the other nodes of each keyspace with hash tags, and combine them with theirs."""
        me = self._liveness.identity.me
        reports: defaultdict[NodeId, QuotaReport] = defaultdict(lambda: QuotaReport(me, {}))
        for size in self._sizes.values():
            intents = self._known.intents_of(size.keyspace)
            if intents is not None or (size.keyspace.may_be_uneven and size.replicas):
                own = size.to_report(out.now.wall)
                size.reported.add(out.now.monotonic, me, own)
                size.reported.combine(out.now.monotonic)
                self._changed[size] = None

                replica_lists = size.keyspace.replica_lists() + (intents.replica_lists() if intents else ())
                for node in (
                    sorted({node for replicas in replica_lists for node in replicas} - {me}) if size.replicas else ()
                ):
                    reports[node].sizes[size.keyspace.id] = own

        for node, report in reports.items():
            if self._liveness.is_up(node):
                self._notify(out, report, node)

    def _publish(self) -> None:
        """Update `used_bytes` for the keyspaces whose measurements have changed."""
        for size in self._changed:
            if size.replicas or (size.keyspace.settings.has_intents and size.reported.by_partition):
                self.used_bytes[size.keyspace.id] = size.of_one_copy(self._now.wall)
            elif size.inherited_bytes:
                self.used_bytes[size.keyspace.id] = size.inherited_bytes
            else:
                self.used_bytes.pop(size.keyspace.id, None)
        self._changed.clear()
