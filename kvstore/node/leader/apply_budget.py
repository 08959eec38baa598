"""Limits the work of applying the entries that a leader has proposed.

Replicas apply an entry in one step, and two kinds of short writes may take long: a commit reads its ranges again, and
an update rewrites a whole set or map. Those that do not fit wait until an entry is applied. Other writes never wait.

Work is counted in rows of a range.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

from kvstore.core.commands import CommandBatch, Kind
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index
from kvstore.core.log_entries import parts_of
from kvstore.core.transaction_messages import LogBatch, PrepareRequest
from kvstore.node.leader.partition import QueuedWrite

ROWS_MAX = 20_000
"""They take some 50 ms. The last write that is admitted may exceed them."""
UPDATE_ROWS: Final = 20
UPDATE_BYTES_PER_ROW: Final = 200
"""An update counts as `UPDATE_ROWS`, and by the present size of its value."""
_UPDATE: Final = int(Kind.UPDATE)


def range_rows(batches: Iterable[LogBatch]) -> int:
    return sum([each.range_rows for each in batches if type(each) is PrepareRequest and each.ranges])


def may_take_long(batch: LogBatch) -> bool:
    if type(batch) is CommandBatch:
        return _UPDATE in [command.kind for command in batch.commands]
    return type(batch) is PrepareRequest and bool(batch.ranges)


def rows_of(write: QueuedWrite) -> int:
    """Return the work of a write that `may_take_long`."""
    if type(write.batch) is not CommandBatch:
        return range_rows([write.batch])
    rows, host = 0, write.partition
    for partition, part in parts_of(write.batch, write.runs) if write.runs else [(host.group, write.batch)]:
        state = host.carrier.state_of(partition)
        for key in [command.key for command in part.commands if command.kind == _UPDATE]:
            rows += UPDATE_ROWS
            with suppress(Corruption):  # found again when the write is applied
                row = None if state is None or rows >= ROWS_MAX else state.read(key)
                rows += 0 if row is None else len(row[1]) // UPDATE_BYTES_PER_ROW
    return rows


def beyond_budget(rows: Iterable[int]) -> set[int]:
    """Return the places of the commits that do not fit into one entry. `rows` has those of each.

    >>> beyond_budget([15_000, 15_000, 0, 1])
    {3}
    """
    late, used_rows = set(), 0
    for place, count in enumerate(rows):
        if count and used_rows >= ROWS_MAX:
            late.add(place)
        used_rows += count
    return late


class ApplyBudget:
    """Admits the writes of a group's leader in the order of their arrival, whichever partitions they have."""

    def __init__(self, unapplied: Container[Index]) -> None:
        self._unapplied = unapplied
        self._waiting: list[int] = []
        self._proposed: dict[Index, int] = {}
        """The rows that were admitted together, by the last entry that has some of them."""
        self._admitted_rows = 0

    def defer(self, writes: Mapping[int, Callable[[], int]]) -> set[int]:
        """Return the handles of the writes that have to wait, and come again after the next entry.

        `writes` has a function for each handle that returns its work. The caller proposes the others.
        """
        self._proposed = {index: rows for index, rows in self._proposed.items() if index in self._unapplied}
        rows_left, late = ROWS_MAX - sum(self._proposed.values()), []
        turns = dict.fromkeys([*self._waiting, *writes])
        for handle in filter(writes.__contains__, turns):
            if self._admitted_rows < rows_left:
                self._admitted_rows += writes[handle]()
            else:
                late.append(handle)
        self._waiting = late if rows_left > 0 else list(turns)
        return set(late)

    def on_proposed(self, last: Index) -> None:
        """Count the admitted writes until the entry with this index is applied."""
        if self._admitted_rows:
            self._proposed[last], self._admitted_rows = self._admitted_rows, 0
