"""Read-write set of a transaction: versions it has read and commands it will write, by partition, and its limits
(pure).

A scan in a transaction includes its own writes, and records the ranges that the commit must validate.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from kvstore.client.aio.crdt_values import updated_value
from kvstore.client.options import Options
from kvstore.client.rpc.read_requests import PageRow
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.scan import PartitionPages, Range, ScanCursor
from kvstore.core.commands import Command, Condition, Kind, Stored
from kvstore.core.crdt import updates
from kvstore.core.crdt.updates import Type, Update, Verb
from kvstore.core.errors import HistoryGone, TransactionConflict, TransactionTooLarge
from kvstore.core.ids import GroupId
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.ranges import is_within
from kvstore.core.transaction_messages import OPERATIONS_MAX, Check, PrepareRequest, RangeCheck, digest_of
from kvstore.v1 import kv_pb2 as pb

KeyRow = tuple[bytes, Stored]
_NONE, _STAMP, _ABSENT = int(Condition.NONE), int(Condition.STAMP), int(Condition.ABSENT)


class Remaining(NamedTuple):
    """Remaining limits of a transaction."""

    operations: int
    """Keys read, ranges read and keys written. Each locked key counts as one."""
    bytes: int
    """Total size of these operations as sent."""
    seconds: float


@dataclass(slots=True)
class PartitionAccesses:
    """The reads and writes in one partition."""

    checks: dict[bytes, int] = field(default_factory=dict)
    """The stamp that each key had when it was read; 0: it did not exist."""
    ranges: list[RangeCheck] = field(default_factory=list)
    writes: dict[bytes, Command] = field(default_factory=dict)


class ReadWriteSet:
    """Collects the reads that must still be valid at the commit, and the writes."""

    def __init__(self) -> None:
        self.parts: dict[GroupId, PartitionAccesses] = {}
        self.operations = 0
        self.size = 0
        """Approximate size in bytes."""
        self.writes = False
        """Whether there is anything to write."""

    def part(self, group: GroupId) -> PartitionAccesses:
        return self.parts.get(group) or self.parts.setdefault(group, PartitionAccesses())

    def read(self, group: GroupId, key: bytes, stamp: int) -> None:
        """Record the version of a key that was read. Raises TransactionConflict if it differs from an earlier read,
        or TransactionTooLarge.
        """
        checks = self.part(group).checks
        if key not in checks:
            self._grow(1, len(key) + OPERATION_BYTES)
            checks[key] = stamp
        elif checks[key] != stamp:
            raise conflict_error(key)

    def read_range(self, group: GroupId, start: bytes, end: bytes, rows: Sequence[tuple[bytes, int]]) -> None:
        """Record the content of a range that was read, from `start` to before `end`. Raises TransactionTooLarge."""
        self._grow(1, len(start) + len(end) + OPERATION_BYTES)
        self.part(group).ranges.append(RangeCheck(start, end, digest_of(rows)))

    def write(self, group: GroupId, command: Command) -> None:
        """Add a command; it replaces an earlier one for the same key. Raises TransactionTooLarge."""
        writes = self.part(group).writes
        before = writes.get(command.key)
        if before is None:
            self._grow(1, _weight(command))
        else:
            self._grow(0, _weight(command) - _weight(before))
        writes[command.key], self.writes = command, True

    def add(self, group: GroupId, key: bytes, amount: int) -> None:
        """Add to a counter. Raises InvalidRequest, or WrongType if the transaction has put another kind of value
        there.
        """
        data = _encode_addition(amount)
        before = self.part(group).writes.get(key)
        if before is not None and before.kind == Kind.UPDATE:
            data = _encode_addition(amount + updates.decode(before.value).arguments[0])
        if before is None or before.kind == Kind.UPDATE:
            self.write(group, Command(0, Kind.UPDATE, key, data))
        else:
            current = Stored(0, before.value) if before.kind == Kind.PUT else None
            self.write(group, Command(0, Kind.PUT, key, updated_value(key, current, data)))

    def _grow(self, operations: int, size: int) -> None:
        if self.operations + operations > OPERATIONS_MAX:
            raise TransactionTooLarge(
                f"a transaction has at most {OPERATIONS_MAX:,} operations (keys read, ranges read, keys written), and "
                "this would be one more; nothing was written: split it into several transactions"
            )
        if self.size + size > REQUEST_BYTES_MAX:
            raise TransactionTooLarge(
                f"a transaction has at most {REQUEST_BYTES_MAX:,} bytes, and with this it would have "
                f"{self.size + size:,}; nothing was written: split it into several transactions"
            )
        self.operations += operations
        self.size += size

    def remaining(self, seconds: float) -> Remaining:
        return Remaining(OPERATIONS_MAX - self.operations, REQUEST_BYTES_MAX - self.size, max(0.0, seconds))

    def single_write(self) -> tuple[GroupId, Command, int, int] | None:
        """Return group, command, condition and stamp if the transaction only puts or deletes one key and has read no
        other.
        """
        touched = [(group, part) for group, part in self.parts.items() if part.checks or part.ranges or part.writes]
        if len(touched) != 1:
            return None
        ((group, part),) = touched
        if len(part.writes) != 1 or part.ranges or not part.checks.keys() <= part.writes.keys():
            return None
        (command,) = part.writes.values()
        if command.kind == Kind.UPDATE:
            return None
        stamp = part.checks.get(command.key)
        if stamp is None:
            return group, command, _NONE, 0
        return group, command, _STAMP if stamp else _ABSENT, stamp

    def prepare_requests(
        self, client: int, answered_below: int, sequence: int, snapshot: int
    ) -> list[tuple[GroupId, PrepareRequest]]:
        """Return the part of each partition. One that has writes comes first: it coordinates the commit."""
        shares = [
            (
                group,
                PrepareRequest(client, answered_below, sequence, snapshot, _checks(part), part.ranges, _commands(part)),
            )
            for group, part in self.parts.items()
            if part.checks or part.ranges or part.writes
        ]
        return sorted(shares, key=lambda share: not share[1].commands)


def _encode_addition(amount: int) -> bytes:
    """Encode an addition. Raises InvalidRequest unless the amount is a 64-bit integer."""
    update = Update(Type.COUNTER, Verb.ADD, (amount,))
    updates.check(update)
    return updates.encode(update)


def _checks(part: PartitionAccesses) -> list[Check]:
    return [Check(key, stamp) for key, stamp in part.checks.items()]


def _commands(part: PartitionAccesses) -> list[Command]:
    return list(part.writes.values())


def _weight(command: Command) -> int:
    return len(command.key) + len(command.value) + OPERATION_BYTES


def conflict_error(key: bytes) -> TransactionConflict:
    """Return the error for a key that was changed by another client."""
    return TransactionConflict(f"{key!r} changed since it was read; nothing was written", key=key)


# --- own writes -------------------------------------------------------------------------------------------------------


def apply_own_write(key: bytes, row: Stored | None, own: Command | None) -> Stored | None:
    """Apply the transaction's own command to a committed row. Raises WrongType."""
    if own is None:
        return row
    if own.kind == Kind.UPDATE:
        return Stored(0, updated_value(key, row, own.value))
    return Stored(0, own.value) if own.kind == Kind.PUT else None


def merge_own_writes(rows: Sequence[KeyRow], own: Sequence[Command]) -> list[KeyRow]:
    """Apply the transaction's own commands to the rows of a range. Returns the rows in the order of their keys."""
    together: dict[bytes, Stored | None] = dict(rows)
    for command in own:
        together[command.key] = apply_own_write(command.key, together.get(command.key), command)
    return sorted((key, row) for key, row in together.items() if row is not None)


if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt


class TrackedPages(PartitionPages):
    """Pages that are recorded in the read-write set, so that the commit detects added and removed keys."""

    def __init__(self, scan: "TransactionScan", group: GroupId) -> None:
        super().__init__(group, scan._request_page, scan._range.start)
        self._scan = scan

    def on_page(self, start: bytes, end: bytes) -> None:
        rows = [(key, row.stamp) for key, row in self.rows if isinstance(row, Stored)]
        self._scan.attempt.read_write_set.read_range(self.group, start, end or self._scan._range.end, rows)


class TransactionScan(ScanCursor):
    """A scan that includes the writes which the transaction made before it began, but no later ones."""

    def __init__(self, attempt: "Attempt", route: Route, what: Range, until: Callable[[], float], as_of: int) -> None:
        self.attempt, self._as_of = attempt, as_of
        self._own_writes = sorted(self._own_writes_in(route, what), key=lambda command: command.key)
        hidden = sum(command.kind == Kind.DELETE for command in self._own_writes)
        extended = Range(what.start, what.end, what.limit and what.limit + hidden, what.keys_only)

        async def find_route(deadline: float) -> Route:
            return route

        super().__init__(attempt.dispatcher, find_route, extended, Options(), until)
        self._limit = what.limit or None
        """Number of keys still to return; None: no limit."""

    def _own_writes_in(self, route: Route, what: Range) -> list[Command]:
        writes = (self.attempt.read_write_set.part(group).writes for group in route.groups)
        own = (command for part in writes for command in part.values())
        return [each for each in own if is_within(each.key, what.start, what.end)]

    def _pages(self, group: GroupId) -> PartitionPages:
        return TrackedPages(self, group) if self.attempt.is_serializable else super()._pages(group)

    def _page(self, start: bytes) -> pb.Page:
        page = super()._page(start)
        if self._as_of:
            page.level, page.as_of = pb.READ_LEVEL_SNAPSHOT, self._as_of
        return page

    async def chunk(self) -> list[PageRow]:
        """Return the next rows, see `Scan.chunk`. Raises TransactionConflict if the snapshot is no longer available."""
        while self._limit != 0:
            self.attempt.check()
            try:
                found = await super().chunk()
            except HistoryGone:
                raise TransactionConflict(
                    f"keys from {self._range.start!r} on changed, and the snapshot is no longer available; nothing "
                    "was written"
                ) from None
            rows = self._merge_own_writes(found)
            if self._limit is not None:
                rows = rows[: self._limit]
                self._limit -= len(rows)
            if rows or not found:
                return list(rows)
        self.close()
        return []

    def _merge_own_writes(self, found: list[PageRow]) -> list[KeyRow]:
        """Merge own writes into the rows: those up to the last row, or all remaining ones if there are no more rows."""
        rows = [(key, row) for key, row in found if isinstance(row, Stored)]
        due = [command for command in self._own_writes if not rows or command.key <= rows[-1][0]]
        self._own_writes = self._own_writes[len(due) :]
        return merge_own_writes(rows, due)
