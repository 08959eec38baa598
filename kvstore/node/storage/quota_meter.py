"""Measures the keyspaces that have a quota, so that the node refuses writes to those that have reached it.

Each node reads the current values of its own replicas in passes, a part at each heartbeat. Keys are hashed, so these
replicas show the size of the other partitions, too. A pass can take minutes, and clients can write faster than it
reads, so the meter also counts what each flush adds and replaces. The next pass corrects for all other changes, such as
snapshots. With hash tags the partitions can differ in size, so the nodes exchange what they measure
(`quota_reports.py`). They also do so in a leaderless keyspace with transactions, because nodes without a replica admit
its commits.

Expired values do not count: they stay as long as old versions, or until all replicas are up. Neither do the tombstones
of leaderless and multileader keyspaces: deletes would make no room while a replica is down.

The node calls `on_heartbeat`, `on_flush` and `on_report`. `WriteAdmission` compares `size_of` with the quota.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from heapq import heappop, heappush
from typing import Final, NamedTuple

from kvstore.clocks.causality import fully_expired_at
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, KeyspaceId, Millis, NodeId, PartitionId
from kvstore.data_model.watch_groups import quota_of
from kvstore.node.leader.rows.row_format import expiry_of
from kvstore.node.members.liveness import Liveness
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.cluster_requests import QuotaReport
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.quota_reports import REPORT_INTERVAL_MS, ReportedSizes
from kvstore.node.storage.row_sizes import SCAN_ROWS, TableScan, continue_pass
from kvstore.partitioning.keyspace_table import NO_KEYSPACES
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.storage.checksummed import CHECKSUM_BYTES
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import VALUE, value_prefix

PAUSE_MS: Final = 1_000
"""Between the end of a keyspace's pass and its next one."""
EXPIRY_BITS: Final = 6
"""Significant bits of the time until a value expires. Rounding it down keeps the number of sums small."""
_LONG_AGO: Final = 1
"""The expiry of a tombstone."""
_PREFIX_BYTES: Final = len(value_prefix(0))


class RowBytes:
    """The size of rows, summed by the time at which they expire.

    >>> rows = RowBytes(Millis(1_000))
    >>> rows.add(100, expires=0)
    >>> rows.add(20, expires=3_000)
    >>> rows.at(Millis(2_000)), rows.at(Millis(3_000))
    (120, 100)
    """

    def __init__(self, wall: Millis) -> None:
        self._began = wall
        self._total = 0
        self._expiring: defaultdict[int, int] = defaultdict(int)
        self._expiry_heap: list[int] = []

    def add(self, size_bytes: int, expires: int) -> None:
        """Add a row, or remove one with a negative size. `expires` is 0 if it does not."""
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

    def __init__(self, scan: TableScan, mode: str, wall: Millis, before: "ReplicaSize | None") -> None:
        self.scan = scan
        self.is_measured: bool = before is not None
        """Whether a pass has ended. Until then, the size may be too small."""
        self._mode = mode
        self._last_pass: RowBytes = RowBytes(wall) if before is None else before._last_pass
        """The result of the last complete pass, and all changes since."""
        self._this_pass = RowBytes(wall)
        """The rows that the pass in progress has read, or will not read."""

    def end_pass(self) -> None:
        self._last_pass = self._this_pass
        self.is_measured = True

    def on_read(self, key: bytes, row: bytes) -> None:
        self._this_pass.add(len(key) + len(row), self._expiry_of(row))

    def on_flushed(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        is_in_pass = self._this_pass is not self._last_pass  # `end_pass` makes them one object
        is_missed_by_pass = is_in_pass and not self.scan.will_read(key)
        for sign, row in ((-1, before), (1, after)):
            if row is not None:
                size_bytes = sign * (len(key) + len(row))
                expires = self._expiry_of(row)
                self._last_pass.add(size_bytes, expires)
                if is_missed_by_pass:
                    self._this_pass.add(size_bytes, expires)

    def at(self, wall: Millis) -> int:
        return max(self._last_pass.at(wall), self._this_pass.at(wall))

    def _expiry_of(self, row: bytes) -> int:
        if self._mode == "leader":
            return expiry_of(row)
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


Notify = Callable[[StepOutput, QuotaReport, NodeId], None]
Pass = Iterator[tuple[int, int]]
"""Yields the rows and the bytes that each part has read."""


class _Pause(NamedTuple):
    until: int
    size: KeyspaceSize


class QuotaMeter:
    """Reads nothing while no keyspace has a quota."""

    def __init__(self, engine: Engine, replicas: Replicas, liveness: Liveness, notify: Notify) -> None:
        self._engine = engine
        self._replicas = replicas
        self._liveness = liveness
        self._notify = notify
        self._report_at = Millis(0)
        self.used_bytes: dict[KeyspaceId, int] = {}
        """The size of one copy of each keyspace that has a quota, and a replica on this node."""
        self._known = NO_KEYSPACES
        self._sizes: dict[KeyspaceId, KeyspaceSize] = {}
        self._by_prefix: dict[bytes, KeyspaceSize] = {}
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

    def on_report(self, now: Millis, report: QuotaReport) -> None:
        for keyspace, sizes in report.sizes.items():
            if keyspace in self._sizes:
                self._sizes[keyspace].reported.add(now, report.sender, sizes)

    def on_flush(self, batch: DiskBatch) -> None:
        """Count the changes of a flush's batch that is not on disk yet. All earlier batches must be on disk."""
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

    def size_of(self, keyspace: Keyspace) -> int:
        """Return its `used_bytes`, or 0. From a split until the next heartbeat, they are under its former id."""
        if keyspace.ancestors and keyspace.id not in self.used_bytes:
            return self.used_bytes.get(keyspace.ancestors[-1].id, 0)
        return self.used_bytes.get(keyspace.id, 0)

    def usage(self) -> dict[str, tuple[int, int]]:
        """Return the size and the quota of each measured keyspace, by its name."""
        measured = ((self._sizes[number].keyspace, used) for number, used in self.used_bytes.items())
        return {each.name: (used, quota_of(each.name, each.settings.quota_bytes)) for each, used in measured}

    def _follow_keyspaces(self) -> None:
        keyspaces = self._replicas.metadata.keyspaces
        used_before = dict(self.used_bytes)

        # A keyspace has no quota any more, or keeps one, or has got one.
        for before, after in keyspaces.changes_since(self._known):
            if after is None or not quota_of(after.name, after.settings.quota_bytes):
                if before is not None and before.id in self._sizes:
                    self._stop_counting(self._sizes.pop(before.id))
                    self.used_bytes.pop(before.id, None)
            elif after.id in self._sizes:
                self._sizes[after.id].keyspace = after
            else:
                # After a split, the size of the parent counts until the first pass ends.
                inherited_bytes = sum(used_before.get(ancestor.id, 0) for ancestor in after.ancestors)
                size = self._sizes[after.id] = KeyspaceSize(after, inherited_bytes)
                self._changed[size] = None
                self._passes.append((size, self._measure(size)))

        self._known = keyspaces

    def _take_turns(self) -> Pass:
        while self._passes:
            size, parts = turn = self._passes.popleft()
            if self._sizes.get(size.keyspace.id) is not size:
                continue  # it has no quota any more
            part = next(parts, None)
            self._changed[size] = None
            if part is None:
                self._pausing.append(_Pause(self._now.monotonic + PAUSE_MS, size))
            else:
                self._passes.append(turn)
                yield part

    def _measure(self, size: KeyspaceSize) -> Pass:
        """Read all replicas of a keyspace on this node. Yield the rows and bytes that each part has cost."""
        mode = size.keyspace.settings.mode
        replicas = {}
        prefixes = {}
        for partition_id in (partition.id for partition in size.keyspace.partitions):
            if (storage_id := self._replicas.storage_id_of(partition_id)) is not None:
                scan = TableScan(self._engine, VALUE, storage_id)
                replicas[partition_id] = ReplicaSize(scan, mode, self._now.wall, size.replicas.get(partition_id))
                prefixes[value_prefix(storage_id)] = partition_id
            yield 1, 0  # finding a partition costs as much as reading a row

        # From here on, flushes are counted for the new replicas.
        self._stop_counting(size)
        size.replicas = replicas
        size.prefixes = prefixes
        self._by_prefix |= dict.fromkeys(prefixes, size)

        for replica in replicas.values():
            for rows, size_bytes in replica.scan:
                for key, row in rows:
                    replica.on_read(key, row)
                yield SCAN_ROWS + len(rows), size_bytes
            replica.end_pass()
        size.end_pass()

    def _stop_counting(self, size: KeyspaceSize) -> None:
        for prefix in size.prefixes:
            self._by_prefix.pop(prefix, None)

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
