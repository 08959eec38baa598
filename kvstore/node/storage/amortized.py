"""Amortized work on large containers: frees their memory and sorts keys in small steps, so that no step is slow.

*Freeing.* To free a memory table of 40,000 rows releases 200,000 objects, and blocks the event loop for 20 ms.
`DeferredFree` drops a few hundred entries with each step. This costs the same in total, without a noticeable pause.

*Sorting.* To sort 40,000 keys at once takes 15 ms. `SortedRuns` sorts keys as they come, in runs, and merges two runs
of about the same size as soon as there are two, like the digits of a binary counter. Each key is merged some log2(runs)
times, by a sort that finds two runs and merges them (Timsort does so at 40 ns a key), and never many at once.

The states of replicas use both for the writes that wait in memory. The flush scheduler calls `DeferredFree.free`.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from typing import Any

DEFERRED_ENTRIES_MIN = 200


class DeferredFree:
    """Containers to be freed. The caller must not use a container after passing it to this object."""

    __slots__ = ("_containers", "_entries")

    def __init__(self) -> None:
        self._containers: deque[dict[Any, Any] | list[Any]] = deque()
        self._entries = 0

    def add(self, container: dict[Any, Any] | list[Any]) -> None:
        """Take over a container. A small one is freed with its last reference, which costs less."""
        if len(container) >= DEFERRED_ENTRIES_MIN:
            self._containers.append(container)
            self._entries += len(container)

    def free(self, entries_max: int) -> None:
        """Free about this many entries."""
        while self._containers and entries_max > 0:
            container = self._containers[0]
            count = min(entries_max, len(container))
            entries_max -= count
            self._entries -= count

            if count == len(container):
                container.clear()
            elif isinstance(container, list):
                del container[len(container) - count :]
            else:
                for _ in range(count):
                    container.popitem()
            if not container:
                self._containers.popleft()

    def __len__(self) -> int:
        return self._entries


class SortedRuns:
    """Keys that were added, sorted."""

    __slots__ = ("_runs",)

    def __init__(self) -> None:
        self._runs: list[list[bytes]] = []

    @property
    def count(self) -> int:
        return sum(map(len, self._runs))

    def add(self, keys: list[bytes]) -> None:
        """Take over a list of keys, in any order."""
        if not keys:
            return
        keys.sort()
        runs = self._runs
        kept = len(runs)
        while kept and len(runs[kept - 1]) < 2 * len(keys):
            kept -= 1
            keys = _merged(keys, runs[kept])

        # This is the only change, so an interrupted call loses no key (`leader/serving/direct_reads.py`).
        runs[kept:] = [keys]

    def first(self, start: bytes, count: int) -> list[bytes]:
        """Return the first `count` keys from `start` on, sorted."""
        found: list[bytes] = []
        for run in self._runs:
            low = bisect_left(run, start)
            found += run[low : low + count]
        found.sort()
        return found[:count]

    def between(self, start: bytes, end: bytes) -> list[Iterator[bytes]]:
        """Return the keys of each run from `start` to before `end` (b"": no end), valid until `add`."""
        found: list[Iterator[bytes]] = []
        for run in self._runs:
            low = bisect_left(run, start)
            high = bisect_left(run, end) if end else len(run)
            if low < high:
                found.append(map(run.__getitem__, range(low, high)))
        return found

    def merged(self) -> list[bytes]:
        """Merge the runs into one, and return it."""
        keys: list[bytes] = []
        while self._runs:
            keys = _merged(self._runs.pop(), keys)
        self._runs.append(keys)
        return keys


def _merged(one: list[bytes], other: list[bytes]) -> list[bytes]:
    one += other
    one.sort()
    return one
