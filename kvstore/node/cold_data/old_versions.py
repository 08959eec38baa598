"""Names the superseded rows of keys in leader mode. Each row's timestamp is the key of the one before it."""

from collections.abc import Iterator
from typing import NamedTuple

from kvstore.node.leader.rows.row_format import DROPPED, TIMESTAMP, committed_of, read_current, unpack_superseded
from kvstore.storage.keys import history_key, value_prefix
from kvstore.storage.prefetch import Span


class OldVersions(NamedTuple):
    """The versions back to the one that was current at the timestamp `as_of`, but at most `depth` before the newest."""

    storage_id: int
    as_of: int
    depth: int

    def of_key(self, key: bytes) -> Span:
        """Return the current row of a key, which refers to the others."""
        return Span.of_row(value_prefix(self.storage_id) + key, self.before_current)

    def before_current(self, _row_key: bytes, record: bytes) -> Iterator[Span]:
        timestamp = read_current(record)[TIMESTAMP]
        if self.depth > 0 and max(timestamp, committed_of(record)) > self.as_of:
            yield self.replaced_by(timestamp)

    def replaced_by(self, timestamp: int) -> Span:
        """Return the row that the write with this timestamp has superseded, which refers to the older ones."""
        return Span.of_row(
            history_key(self.storage_id, timestamp), self._replace(depth=self.depth - 1)._before_superseded
        )

    def _before_superseded(self, row_key: bytes, row: bytes) -> Iterator[Span]:
        if (record := unpack_superseded(row).record) != DROPPED:
            yield from self.before_current(row_key, record)
