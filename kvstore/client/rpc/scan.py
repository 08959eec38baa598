"""Scans: return the keys of all partitions in order. Pages are fetched while the caller processes earlier ones.

Each partition returns its keys in order. Rows up to the smallest last key of all current pages can be returned, because
no partition can still deliver a smaller key. So rows are merged in chunks, by sorting, not one by one. A scan is not a
snapshot of the cluster: each page shows its partition at the time when the page is read.

The history of a key is read in pages, too.
"""

from asyncio import Future
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from operator import itemgetter
from typing import Any, Final

from kvstore.client.options import Options, ReadMode
from kvstore.client.rpc.read_requests import HistoryCall, PageRow, Row, ScanPageCall
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.siblings import is_present
from kvstore.core.causality import Versions
from kvstore.core.commands import StoredVersion
from kvstore.core.ids import GroupId
from kvstore.core.ranges import page_limit
from kvstore.v1 import kv_pb2 as pb

PAGE_BYTES_MAX: Final = 1 << 20
PAGE_BYTES_MIN: Final = 16 << 10
SCAN_BYTES: Final = 8 << 20
"""Approximate size in bytes of the pages of all partitions together."""
_KEY_OF: Final = itemgetter(0)


@dataclass(frozen=True, slots=True)
class Range:
    """The range of a scan: from `start` to before `end` (empty: to the end), at most `limit` keys (0: no limit)."""

    start: bytes
    end: bytes
    limit: int = 0
    keys_only: bool = False

    @property
    def is_empty(self) -> bool:
        return bool(self.end) and self.start >= self.end


class PartitionPages:
    """The pages of one partition. The next page is requested while the current one is in use."""

    def __init__(self, group: GroupId, request_page: Callable[[GroupId, bytes], "Future[Any]"], start: bytes) -> None:
        self.rows: list[PageRow] = []
        self.group = group
        self._request, self._start = request_page, start
        self._next: Future[Any] | None = request_page(group, start)

    async def refill(self) -> None:
        """Wait for the next page if the current one is used up, and request the page after it."""
        while not self.rows and self._next is not None:
            start, (self.rows, self._start) = self._start, await self._next
            self._next = self._request(self.group, self._start) if self._start else None
            self.on_page(start, self._start)

    def on_page(self, start: bytes, end: bytes) -> None:
        """Hook, called for each page: `rows` is the complete content from `start` to before `end` (empty: to the end
        of the scan).
        """

    @property
    def horizon(self) -> bytes | None:
        """The last key up to which the rows are complete; None if no pages follow."""
        return self.rows[-1][0] if self._next is not None else None

    def pop_rows(self, horizon: bytes | None) -> list[PageRow]:
        """Remove and return the rows up to the horizon."""
        cut = len(self.rows) if horizon is None else bisect_right(self.rows, horizon, key=_KEY_OF)
        taken, self.rows = self.rows[:cut], self.rows[cut:]
        return taken

    def close(self) -> None:
        if self._next is not None:
            self._next.cancel()
        self._next = None


class MergedPages:
    """Merges the pages of all partitions. A chunk takes time only for the partitions that have rows in it."""

    def __init__(self, partitions: list[PartitionPages]) -> None:
        self._partitions = {partition.group: partition for partition in partitions}
        self._used_up = partitions
        self._first_keys: list[tuple[bytes, GroupId]] = []
        """A heap with the next key of each partition that has rows."""
        self._horizons: list[tuple[bytes, GroupId]] = []
        """A heap with the horizon of each partition that has more pages."""

    @property
    def has_ended(self) -> bool:
        return not (self._used_up or self._first_keys)

    async def chunk(self) -> list[PageRow]:
        """Return the rows up to the smallest horizon, in order."""
        first_keys, horizons = self._first_keys, self._horizons
        for partition in self._used_up:
            await partition.refill()
            if partition.rows:
                heappush(first_keys, (partition.rows[0][0], partition.group))
                if partition.horizon is not None:
                    heappush(horizons, (partition.horizon, partition.group))
        horizon, self._used_up = None, []
        if horizons:
            horizon, group = heappop(horizons)
            self._used_up.append(self._partitions[group])
        rows: list[PageRow] = []
        while first_keys and (horizon is None or first_keys[0][0] <= horizon):
            partition = self._partitions[heappop(first_keys)[1]]
            rows += partition.pop_rows(horizon)
            if partition.rows:
                heappush(first_keys, (partition.rows[0][0], partition.group))
        rows.sort(key=_KEY_OF)
        return rows

    def close(self) -> None:
        for partition in self._partitions.values():
            partition.close()


class ScanCursor:
    """A scan in progress. `chunk` returns the next rows in order, and an empty list at the end."""

    def __init__(
        self,
        runtime: ClientRuntime,
        find_route: Callable[[float], Awaitable[Route]],
        what: Range,
        options: Options,
        until: Callable[[], float],
    ) -> None:
        self._runtime, self._find_route, self._range = runtime, find_route, what
        self._deadline = until
        self.options = options
        self._left = what.limit
        self._client = runtime.operation_ids.client
        self._merged: MergedPages | None = None
        self._requested: dict[GroupId, int] = {}
        """Number of pages by partition."""

    async def _begin(self) -> MergedPages:
        self.route = await self._find_route(self._deadline())
        self._mode = self.options.read_mode(self.route.info, self.route.timeline)
        self._page_bytes = min(PAGE_BYTES_MAX, max(PAGE_BYTES_MIN, SCAN_BYTES // (2 * len(self.route.groups))))
        return MergedPages([self._pages(group) for group in self._groups()])

    def _groups(self) -> Sequence[GroupId]:
        return self.route.groups

    def _pages(self, group: GroupId) -> PartitionPages:
        return PartitionPages(group, self._request_page, self._range.start)

    def _page(self, group: GroupId, start: bytes) -> pb.Page:
        """Build the request for a page."""
        what = self._range
        return pb.Page(
            start=start,
            end=what.end,
            limit=page_limit(self._left, self._requested.get(group, 0) if self.route.is_causal else 0),
            bytes_max=self._page_bytes,
            keys_only=what.keys_only,
            level=self._mode.level,  # type: ignore[arg-type]  # the number of an enum; the stub expects the enum
            max_staleness_ms=self._mode.max_staleness_ms,
            read_quorum=self._mode.quorum,
            as_of=self._mode.as_of,
        )

    def _request_page(self, group: GroupId, start: bytes) -> "Future[Any]":
        batch = ScanPageCall(self.route, group, self._deadline(), self._page(group, start), self._mode.session)
        self._requested[group] = self._requested.get(group, 0) + 1
        future = batch.create_future(self._runtime.loop)
        future.add_done_callback(_retrieve_error)
        self._runtime.dispatcher.enqueue(batch)
        return future

    async def chunk(self) -> list[PageRow]:
        """Return the next rows in the order of their keys; empty at the end. Raises the errors of the partitions."""
        if self._range.is_empty:
            return []
        self._runtime.check_loop()
        self._runtime.check_not_forked(self._client, "scan")
        if self._merged is None:
            self._merged = await self._begin()
        rows: list[PageRow] = []
        try:
            while not rows and not self._merged.has_ended:  # pages may have only deleted keys
                rows = await self._merged.chunk()
                if self.route.is_causal:
                    rows = [row for row in rows if self._exists(row[1])]
        except BaseException:
            self.close()
            raise
        if self._range.limit:
            rows = rows[: self._left]
            self._left -= len(rows)
            if not self._left:
                self.close()
        return rows

    def _exists(self, row: Row) -> bool:
        """Return whether the key exists. Leaderless replicas also return deleted keys."""
        return not isinstance(row, Versions) or is_present(row, self.options.resolver)

    def close(self) -> None:
        """Cancel the pending pages."""
        if self._merged is not None:
            self._merged.close()
        self._merged = MergedPages([])


def _retrieve_error(page: "Future[Any]") -> None:
    """Retrieve the error of a page, so that asyncio does not log it when the scan was closed before it arrived."""
    if not page.cancelled():
        page.exception()


async def read_history(
    runtime: ClientRuntime, route: Route, mode: ReadMode, key: bytes, limit: int, deadline: float
) -> list[StoredVersion]:
    """Return the stored versions of a key, newest first, at most `limit`."""
    versions: list[StoredVersion] = []
    more = True
    while more and len(versions) < limit:
        before = versions[-1].stamp if versions else 0
        request = HistoryCall(route, deadline, mode, key, limit - len(versions), before)
        answer = request.create_future(runtime.loop)
        runtime.dispatcher.enqueue(request)
        page, more = await answer
        versions += page
    return versions
