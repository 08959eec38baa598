"""Lets a follower apply committed entries only when the rows that they read are in memory (`storage/prefetch.py`).

It still stores and acknowledges entries meanwhile, so commits do not wait for its reads. A leader has loaded the rows
before it proposed the writes (`cold_data/disk_waits.py`).
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvstore.core.ids import Millis, PartitionId
from kvstore.data_model.commands import CommandBatch
from kvstore.data_model.log_entries import Entry, PartitionRun, decode_entry, has_commands
from kvstore.storage.keys import value_prefix, value_range
from kvstore.storage.prefetch import Keys, Load, Prefetcher, Span
from kvstore.transactions.messages import PrepareRequest, decode_logged

LAG_MS_MAX: Final = 5_000
"""A follower whose load takes longer accepts no entries until it is done."""
PUT_BATCH_TAG: Final = b"\x01"
"""The second byte of an encoded `PutBatch`, which is applied without any read."""


def rows_of_branch(storage_id: int, branch: PrepareRequest) -> Iterator[Keys | Span]:
    """Yield the rows by which a transaction is validated in one partition."""
    yield Keys.under(value_prefix(storage_id), branch.keys)
    for each in branch.ranges:
        yield Span(*value_range(storage_id, each.start, each.end), each.rows)


class ApplyWaits:
    """The committed entries of one group that are not applied yet."""

    def __init__(self, prefetcher: Prefetcher, storage_id_of: Callable[[PartitionId], int | None]) -> None:
        self._prefetcher = prefetcher
        self._storage_id_of = storage_id_of
        self.entries: list[Entry] = []
        self._load: Load | None = None
        self._loading = 0
        """The number of entries that the load is for."""
        self._since = Millis(0)

    def pop_ready(self, now: Millis, committed: list[Entry]) -> list[Entry]:
        """Take the next committed entries, if any. Return those that can be applied now."""
        size = 0
        for entry in committed:
            size += len(entry.payload)
        if not self.entries and not self._prefetcher.is_worth_checking(size):
            return committed

        self.entries += committed
        if self._load is not None and not self._load.is_done:
            return []

        # The entries of the last load are ready. Those that have come since begin the next load.
        self._load = self._prefetcher.load(self._rows_of(self.entries[self._loading :]))
        if self._load is None:
            return self.pop_all()
        ready = self.entries[: self._loading]
        del self.entries[: self._loading]
        self._loading = len(self.entries)
        self._since = now
        return ready

    def pop_all(self) -> list[Entry]:
        entries = self.entries
        self.entries = []
        self._load = None
        self._loading = 0
        return entries

    def is_lagging(self, now: Millis) -> bool:
        return self._load is not None and now - self._since > LAG_MS_MAX

    def _rows_of(self, entries: list[Entry]) -> Iterator[Keys | Span]:
        contents = (decode_entry(entry.payload) for entry in entries if has_commands(entry.payload))
        for subentry in (subentry for content in contents for subentry in content.subentries):
            for batch in (decode_logged(data) for data in subentry.batches if data[1:2] != PUT_BATCH_TAG):
                if (
                    isinstance(batch, PrepareRequest)
                    and (storage_id := self._storage_id_of(subentry.partition)) is not None
                ):
                    yield from rows_of_branch(storage_id, batch)
                elif isinstance(batch, CommandBatch) and not batch.is_unconditional_write:
                    yield from self._rows_of_runs(
                        batch.keys, subentry.partition_runs or [(subentry.partition, len(batch))]
                    )

    def _rows_of_runs(self, keys: list[bytes], runs: Iterable[PartitionRun]) -> Iterator[Keys]:
        start = 0
        for partition, count in runs:
            if (storage_id := self._storage_id_of(partition)) is not None:
                yield Keys.under(value_prefix(storage_id), keys[start : start + count])
            start += count
