"""Counts the keys and conflicts of the keyspaces that the web console shows, one at a time in the background.

Nodes keep no counts. A scan with the client of the user gives exact ones for small keyspaces. For larger ones, the
rows of a few partitions on this node show how many the others have, because keys are hashed. With hash tags the
partitions can differ widely, so their rows are only added up.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from itertools import islice
from typing import Final, Literal, NamedTuple

import msgspec

from kvstore.access.rights import KeyRange
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Record
from kvstore.core.errors import KvError
from kvstore.core.ids import KeyspaceId
from kvstore.gateway.console.looking import space_for_looking
from kvstore.node.storage.row_sizes import measure_rows
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.server.runtime import NodeRuntime
from kvstore.storage.keys import VALUE

ALL_KEYS: Final[tuple[KeyRange, ...]] = ((b"", b""),)
SCANNED_KEYS_MAX: Final = 5_000
SEARCHED_KEYS_MAX: Final = 10_000
"""In the place of SCANNED_KEYS_MAX, where keys may have siblings."""
SCANNED_BYTES_MAX: Final = 16 << 20
SAMPLED_PARTITIONS_MAX: Final = 16
SAMPLED_ROWS_MAX: Final = 1_000_000
SAMPLED_BYTES_MAX: Final = 256 << 20
SLICE_PAUSE_S: Final = 0.002
SLICE_KEYS: Final = 500
PAGE_TIMEOUT_S: Final = 2.0
FRESH_S: Final = 1.5
FRESH_FACTOR: Final = 30
"""A count is used for FRESH_S, or for this multiple of the time that it took."""
PAUSE_FACTOR: Final = 9
PAUSE_S_MAX: Final = 3.0
"""The pause after a repeated count, in multiples of its duration, and its limit."""
FIRST_COUNT_S_MAX: Final = 0.3
"""A request waits this long for counts that do not exist yet."""
SUBJECTS_MAX: Final = 500


class KeyCount(msgspec.Struct, frozen=True):
    """The keys of a keyspace that a user may read."""

    keys: int
    precision: Literal["exact", "about", "at least"]
    conflicts: int = 0
    """Keys with siblings, among those that were scanned."""


NO_KEYS: Final = KeyCount(0, "about")


class Subject(NamedTuple):
    """What is counted. Users with the same rights share a count."""

    keyspace: KeyspaceId
    ranges: tuple[KeyRange, ...]


def keeps_siblings(keyspace: Keyspace) -> bool:
    """Return whether keys can have several values that wait for a decision."""
    settings = keyspace.settings
    return settings.mode != "leader" and (settings.conflicts == "siblings" or bool(settings.function))


class KeyCounter:
    """Counts only what was requested since its last count."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._counts: dict[Subject, tuple[KeyCount | None, float]] = {}
        """The last count, and until when it is used; the least recently counted first."""
        self._requested: dict[Subject, AsyncClient] = {}
        self._worker: asyncio.Task[None] | None = None

    async def request(self, subjects: Iterable[Subject], client: AsyncClient) -> None:
        """Have those subjects counted whose count is not fresh. The client must have the right to read them."""
        now = time.monotonic()
        for subject in subjects:
            if now >= self._counts.get(subject, (None, 0.0))[1] and len(self._requested) < SUBJECTS_MAX:
                self._requested[subject] = client
        if self._requested and (self._worker is None or self._worker.done()):
            self._worker = asyncio.create_task(self._work())
        if self._worker is not None and self._requested.keys() - self._counts.keys():
            await asyncio.wait([self._worker], timeout=FIRST_COUNT_S_MAX)

    def count_of(self, subject: Subject) -> KeyCount | None:
        """Return the last count; None if there is none yet."""
        return self._counts.get(subject, (None, 0.0))[0]

    def close(self) -> None:
        if self._worker is not None:
            self._worker.cancel()

    async def _work(self) -> None:
        while self._requested:
            subject = min(self._requested, key=self._counts.__contains__)  # first counts are preferred
            began = time.monotonic()
            is_repeated = subject in self._counts

            try:
                count = await self._count(subject, self._requested[subject])
                fresh_s = max(FRESH_S, FRESH_FACTOR * (time.monotonic() - began))
            except KvError:  # the overview shows why a keyspace is not available
                count = self.count_of(subject)
                fresh_s = FRESH_S
            finally:
                del self._requested[subject]

            # The entry moves to the end, so the one that was counted longest ago is dropped first.
            self._counts.pop(subject, None)
            self._counts[subject] = count, time.monotonic() + fresh_s
            if len(self._counts) > SUBJECTS_MAX:
                del self._counts[next(iter(self._counts))]

            await asyncio.sleep(min(PAUSE_S_MAX, is_repeated * PAUSE_FACTOR * (time.monotonic() - began)))

    async def _count(self, subject: Subject, client: AsyncClient) -> KeyCount | None:
        keyspace = self._runtime.node.replicas.metadata.keyspaces.by_id(subject.keyspace)
        if keyspace is None:
            return None
        limit = SEARCHED_KEYS_MAX if keeps_siblings(keyspace) else SCANNED_KEYS_MAX
        count = await _scan(await space_for_looking(client, keyspace.name), subject.ranges, limit)
        if count.precision == "exact" or subject.ranges != ALL_KEYS:
            return count
        estimate = await self._estimate(keyspace)
        return count if estimate.keys < count.keys else msgspec.structs.replace(estimate, conflicts=count.conflicts)

    async def _estimate(self, keyspace: Keyspace) -> KeyCount:
        """Extrapolate from the rows on this node's disk. They include tombstones, and lack the latest writes."""
        node = self._runtime.node
        rows = 0
        size = 0
        estimate = NO_KEYS
        is_even = not keyspace.settings.hash_tags

        found = (node.replicas.storage_id_of(partition.id) for partition in keyspace.partitions)
        sampled = islice((data for data in found if data is not None), SAMPLED_PARTITIONS_MAX)
        for measured, data in enumerate(sampled, 1):
            # With hash tags the partitions may differ in size, so their rows are only counted.
            factor = len(keyspace.partitions) / measured if is_even else 1
            for more_rows, more_bytes in measure_rows(node.engine, VALUE, data):
                rows += more_rows
                size += more_bytes
                await asyncio.sleep(SLICE_PAUSE_S if more_rows or node.engine.prefetcher.is_cold else 0)
                if rows >= SAMPLED_ROWS_MAX or size >= SAMPLED_BYTES_MAX:
                    return KeyCount(round(rows * factor), "at least")

            covers_all = is_even or measured == len(keyspace.partitions)
            estimate = KeyCount(round(rows * factor), "about" if covers_all else "at least")
            if is_even and rows >= SCANNED_KEYS_MAX:
                break
        return estimate


async def _scan(space: AsyncSpace[bytes], ranges: Iterable[KeyRange], limit: int) -> KeyCount:
    """Read the first keys of the ranges."""
    keys = size = conflicts = 0
    for start, end in ranges:
        async for record in _in_slices(space, start, end):
            if keys >= limit or size >= SCANNED_BYTES_MAX:
                return KeyCount(keys, "at least", conflicts)
            values = [each.value for each in record.concurrent] or [record.content or b""]
            keys += 1
            size += len(record.key) + sum(map(len, values))
            conflicts += len(values) > 1
    return KeyCount(keys, "exact", conflicts)


async def _in_slices(space: AsyncSpace[bytes], start: bytes, end: bytes) -> AsyncIterator[Record[bytes]]:
    """Read a range by short scans. The first pages of a long one, from all partitions, would block the event loop."""
    found = SLICE_KEYS
    while found == SLICE_KEYS and (not end or start < end):
        found = 0
        async for record in space.scan_records(start=start, end=end, limit=SLICE_KEYS, timeout=PAGE_TIMEOUT_S):
            found += 1
            start = record.key + b"\0"
            yield record
