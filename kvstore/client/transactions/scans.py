"""Scans in a transaction. They are plain scans (`rpc/scan.py`) of its snapshot, or of the present rows.

A scan includes the transaction's own writes. At level serializable it records the range that it has passed, so that the
commit detects added, changed and removed keys. That record does not depend on how the rows were divided into pages.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from kvstore.client.arguments.options import Options
from kvstore.client.routes.request_modes import ReadMode
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import PageRow
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.scan import Range, ScanCursor
from kvstore.client.transactions.read_write_set import KeyRow, ScannedRange, merge_own_writes
from kvstore.core.errors import HistoryGone, TransactionConflict, WrongPartition
from kvstore.data_model.commands import Kind, StoredValue
from kvstore.data_model.typed_values import is_lock

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt


class _CommittedRows(ScanCursor):
    """A scan of a keyspace with a leader, in a given mode."""

    def __init__(
        self, runtime: ClientRuntime, route: Route, what: Range, mode: ReadMode, until: Callable[[], float]
    ) -> None:
        async def find_route(deadline: float) -> Route:
            return route

        super().__init__(runtime, find_route, what, Options(), until)
        self.route = route
        self._mode = mode

    def _read_mode(self, route: Route) -> ReadMode:
        return self._mode

    def _read_embedded_page(self) -> None:
        """Always send a request: validations use the timestamps of the receipts."""

    async def next_rows(self) -> list[KeyRow]:
        return [(key, row) for key, row in await super().chunk() if isinstance(row, StoredValue)]


class TransactionScan(_CommittedRows):
    """A scan that includes the writes which the transaction made before it began, but no later ones."""

    hides_locks = False
    """Whether it leaves out locks and elections. Unlike a plain scan it has to read them, for the commit's check."""

    def __init__(
        self, attempt: "Attempt", route: Route, what: Range, mode: ReadMode, until: Callable[[], float]
    ) -> None:
        self.attempt = attempt
        self._asked = what
        self._own_writes = attempt.read_write_set.writes_in(route, what)

        # Each own delete may hide a key that the nodes return, so they get a higher limit.
        hidden = sum(command.kind == Kind.DELETE for command in self._own_writes)
        extended = Range(what.start, what.end, what.limit and what.limit + hidden, what.keys_only)

        super().__init__(attempt.runtime, route, extended, mode, until)
        self._limit = what.limit or None
        """Number of keys still to return; None: no limit."""
        self._scanned: ScannedRange | None = None
        self._is_recorded = what.is_empty or not attempt.is_serializable
        """Whether the read-write set needs nothing more of this scan."""

    async def chunk(self) -> list[PageRow]:
        """Return the next rows, see `ScanCursor.chunk`. Raises TransactionConflict if the snapshot is gone."""
        while self._limit != 0:
            self.attempt.check()
            try:
                found = await self.next_rows()
            except HistoryGone:
                raise TransactionConflict(
                    f"keys from {self._range.start!r} on changed, and the snapshot is no longer available; nothing "
                    "was written"
                ) from None
            locks = sum(is_lock(row.value) for _, row in found) if self.hides_locks else 0
            if locks and self._limit is not None:
                self._raise_limit(locks, found[-1][0])
            if not self._is_recorded:
                self._record(found)

            rows = self._merge_own_writes(found)
            if locks:
                rows = [(key, row) for key, row in rows if not is_lock(row.value)]
            if self._limit is not None:
                rows = rows[: self._limit]
                self._limit -= len(rows)
            if rows or not found:
                return list(rows)
        self.close()
        return []

    def _raise_limit(self, count: int, last_key: bytes) -> None:
        """Let the nodes return this many more rows. If the limit has closed the scan, it begins again after the key."""
        if not self._left:
            self._range = replace(self._range, start=last_key + b"\0", limit=count)
            self._merger = None
        self._left += count

    def _record(self, found: list[KeyRow]) -> None:
        """Extend the recorded range to the last of these rows, or to the end if the range has no further key."""
        attempt = self.attempt
        attempt.check()  # a commit that has begun meanwhile does not validate these rows

        is_at_limit = self._asked.limit > 0 and not self._left
        self._is_recorded = not found or (self.has_ended and not is_at_limit)
        end = self._asked.end if self._is_recorded else found[-1][0] + b"\0"

        self._scanned = self._scanned or attempt.read_write_set.read_range(self.route, self._asked)
        self._scanned.requests = self.requests
        attempt.read_write_set.extend_range(self._scanned, found, end)

    def _merge_own_writes(self, found: list[KeyRow]) -> list[KeyRow]:
        """Merge own writes into the rows: those up to the last row, or all remaining ones if there are no more rows."""
        due = [command for command in self._own_writes if not found or command.key <= found[-1][0]]
        self._own_writes = self._own_writes[len(due) :]
        return merge_own_writes(found, due)


async def validate_range(runtime: ClientRuntime, scanned: ScannedRange, mode: ReadMode, deadline: float) -> None:
    """Read a range again. Raises TransactionConflict if it has changed, or the errors of a scan."""
    what = Range(scanned.start, scanned.end, scanned.rows + 1, keys_only=True)  # one more row proves a change
    scan = _CommittedRows(runtime, scanned.route, what, mode, lambda: deadline)
    again = ScannedRange(scanned.route, scanned.start, scanned.end)
    try:
        while rows := await scan.next_rows():
            again.add(rows)
    except WrongPartition:
        raise TransactionConflict.of_split() from None
    finally:
        scan.close()

    if any(again.check_in(each) != scanned.check_in(each) for each in scanned.partition_ids):
        raise TransactionConflict(f"the range from {scanned.start!r} changed since it was read; nothing was written")
