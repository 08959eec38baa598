"""The number of records, in memory that all workers share. A read never chooses a record before its insert ended."""

from multiprocessing.context import SpawnContext
from typing import Final

_NO_INSERT: Final = 2**63 - 1


class RecordCount:
    """Gives out the numbers of new records, and tracks the unfinished insert of each worker."""

    def __init__(self, context: SpawnContext, workers: int) -> None:
        self._lock = context.Lock()
        self._next = context.RawValue("q")
        self._unfinished = context.RawArray("q", workers)

    def reset(self, count: int) -> None:
        """Set the number of records while no worker runs."""
        self._next.value = count
        self._unfinished[:] = [_NO_INSERT] * len(self._unfinished)

    def acknowledged(self) -> int:
        """Return the number below which all records exist. Needs no lock, as `begin_insert` writes in reverse order."""
        return int(min(self._next.value, *self._unfinished[:]))

    def begin_insert(self, worker: int) -> int:
        """Return the number of a new record. After a failed insert it is the same again, so no gap remains."""
        if self._unfinished[worker] == _NO_INSERT:
            with self._lock:
                self._unfinished[worker] = self._next.value
                self._next.value += 1
        return int(self._unfinished[worker])

    def end_insert(self, worker: int) -> None:
        self._unfinished[worker] = _NO_INSERT
