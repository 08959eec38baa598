"""The deleted and expired values of a leader, until `tombstone_gc.py` removes them, and the timestamps they had."""

from collections.abc import Callable

from kvstore.clocks.causality import Versions
from kvstore.clocks.hybrid_clock import HybridClock, Timestamp, timestamp_at
from kvstore.core.ids import Millis
from kvstore.replication.expired_values import ExpiredValues
from kvstore.replication.multileader.change_sets import RecordTable
from kvstore.replication.table_scans import Tombstones


class Garbage:
    """Observes every record that has a tombstone or an expiry."""

    def __init__(
        self,
        table: RecordTable,
        clock: HybridClock,
        collect_after_ms: Millis,
        due_at: Callable[[Versions], Millis | None],
    ) -> None:
        self.tombstones = Tombstones(table, collect_after_ms, due_at)
        self.expired_values = ExpiredValues(table, clock, collect_after_ms)
        self._unreported_timestamp: int = clock.latest
        """A bound for tombstones that `collected_timestamp` misses: those of repaired rows, and of earlier releases."""
        self.collected_timestamp = 0
        """The largest timestamp that was collected here, or at the source of a state transfer (`kept_log.py`)."""

    @property
    def timestamp_min(self) -> int:
        """The smallest timestamp for a retry. An older one could win here, and lose where a tombstone is still kept."""
        return max(self.collected_timestamp, self._unreported_timestamp) + 1

    def on_collected(self, timestamp: int) -> None:
        """Record that the rows lack a tombstone or an expired value with this timestamp."""
        self.collected_timestamp = max(self.collected_timestamp, timestamp)

    def record(self, key: bytes, versions: Versions) -> None:
        """Record the present versions of a key."""
        self.tombstones.record(key, versions)
        self.expired_values.record(key, versions)

    def on_copying_records(self, wall: Millis, latest: Timestamp) -> None:
        """Handle a step that may copy records of another leader, which has removed tombstones of its own."""
        self._unreported_timestamp = max(self._unreported_timestamp, latest, timestamp_at(wall) - 1)
