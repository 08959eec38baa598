"""Keeps the feed archives of a node within one size and one age (`storage/feed_archive.py`).

Above the size, the largest archives lose their oldest writes, so busy keyspaces do not end the cursors of quiet ones.
A periodic pass over all archives removes the writes that are too old. After a start it also finds their sizes.
The archives of a keyspace with a retention have that age instead, and do not count towards the size.
"""

from typing import Final

from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.ids import Millis, PartitionId
from kvstore.node.config.sections import StorageConfig
from kvstore.node.step_output import StepOutput
from kvstore.storage.feed_archive import NodeArchives

PASS_INTERVAL_MS: Final = 600_000
ARCHIVES_AT_ONCE: Final = 16
"""The most archives that one heartbeat examines for each of the two limits."""
EFFORT_BYTES_MAX: Final = 8 << 20
"""A heartbeat trims no further archive after this effort (`NodeArchives.trim`)."""


class ArchiveTrimmer:
    """`run` is called at every heartbeat."""

    def __init__(self, archives: NodeArchives, config: StorageConfig) -> None:
        self._archives = archives
        self._bytes_max = config.archive_bytes_max
        self._age_ms_max = 1000 * config.archive_age_s_max
        self._pass_began_at = Millis(0)
        self._next: PartitionId | None = None
        """The partition at which the present pass continues."""

    def run(self, out: StepOutput, *, is_clock_trusted: bool) -> None:
        if self._archives.size_bytes > self._bytes_max and self._archives.shared_bytes > self._bytes_max:
            self._trim_largest(out)

        now = out.now.wall
        if self._next is None and abs(now - self._pass_began_at) >= min(PASS_INTERVAL_MS, self._age_ms_max):
            self._pass_began_at = now
            self._next = PartitionId(0)
        if self._next is not None:
            self._next = self._trim_old(out, self._next, now if is_clock_trusted else 0)

    def _trim_largest(self, out: StepOutput) -> None:
        archives = self._archives
        largest = archives.largest(ARCHIVES_AT_ONCE)
        kept_bytes_min = largest[0][1] // 2

        effort = 0
        for partition, size_bytes in largest:
            excess_bytes = archives.shared_bytes - self._bytes_max
            kept_bytes = max(kept_bytes_min, size_bytes - excess_bytes)
            if kept_bytes >= size_bytes or effort >= EFFORT_BYTES_MAX:
                return
            effort += archives.trim(out.batch, partition, bytes_max=kept_bytes)

    def _trim_old(self, out: StepOutput, start: PartitionId, trusted_wall_ms: int) -> PartitionId | None:
        """Continue the pass. Return where it goes on; None at its end."""
        for _ in range(ARCHIVES_AT_ONCE):
            if not self._archives.is_loaded(self, start):
                break
            partition = self._archives.find_from(start)
            if partition is None:
                return None
            retention = self._archives.retentions.get(partition)
            oldest_kept = max(0, trusted_wall_ms - (self._age_ms_max if retention is None else retention.ms))
            if self._archives.trim(out.batch, partition, timestamp_min=timestamp_at(Millis(oldest_kept))):
                return partition  # it may have more old writes
            start = PartitionId(partition + 1)
        return start
