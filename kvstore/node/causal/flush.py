"""Writes the changed records of a leaderless or multileader replica to their rows in the storage engine.

`CausalState` freezes the records that it has in memory, and creates a `CausalFlush` for them. The rows are written in
key order, a slice in each disk batch, so that the node stays responsive. A row is a record with a checksum.

The *meta row* says up to which log entry the rows are complete, and is updated last. After a crash between two slices
it still names the old entry, and some rows are newer than that. So the first slice notes the last entry of the flush in
it, as `redo_until`: a replay of the log must merge the entries up to there with the rows, and not overwrite them.
"""

from kvstore.node.leader.rows.meta_rows import PartitionMeta
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import value_prefix


class CausalFlush:
    """One flush in progress. `storage_id` names the replica's rows.

    `records` has b"" for a removed record, and `keys` are its sorted keys. `before` and `after` are the meta rows.
    """

    def __init__(
        self,
        storage_id: int,
        records: dict[bytes, bytes],
        keys: list[bytes],
        before: PartitionMeta,
        after: PartitionMeta,
    ) -> None:
        self._storage_id = storage_id
        self.records = records
        self.keys = keys
        self._before = before
        self.after = after
        self._keys_done = 0
        self._keys_released = 0
        self.is_done = False
        """Whether the last slice was returned."""

    @property
    def has_rows(self) -> bool:
        """Whether there are more rows."""
        return self._keys_done < len(self.keys)

    def put_rows(self, batch: DiskBatch, rows_max: int) -> int:
        """Put the next rows into a batch. Return their number. Earlier rows must be on disk, or in the same batch."""
        is_first = self._keys_done == 0
        keys = self.keys[self._keys_done : self._keys_done + rows_max]
        self._keys_done += len(keys)
        prefix = value_prefix(self._storage_id)
        _put_or_delete(batch, [prefix + key for key in keys], [self.records[key] for key in keys])
        if is_first and keys:
            interrupted = PartitionMeta(
                self._before.applied, self._before.timestamp, redo_until=self.after.applied.index
            )
            interrupted.put(batch, self._storage_id)
        return len(keys)

    def release_written(self) -> None:
        """Remove from `records` those that were put so far. They must be on disk."""
        for key in self.keys[self._keys_released : self._keys_done]:
            del self.records[key]
        self._keys_released = self._keys_done

    def end(self, batch: DiskBatch) -> None:
        """Put the meta row. Everything else must be on disk, or in this batch."""
        assert not (self.has_rows or self.is_done), "a flush ends once, after all of its rows"
        self.is_done = True
        self.after.put(batch, self._storage_id)


def _put_or_delete(batch: DiskBatch, row_keys: list[bytes], records: list[bytes]) -> None:
    """Put the rows of records, and delete those of removed ones."""
    if all(records):
        batch.put_all(row_keys, list(map(with_checksum, records)))
        return
    for row_key, record in zip(row_keys, records, strict=True):
        if record:
            batch.put(row_key, with_checksum(record))
        else:
            batch.delete(row_key)
