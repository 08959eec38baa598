"""Requests of transactions: locking reads, commits, releases of locks, and the validation of read-only transactions.

The validation confirms that all rows which a transaction has read existed at the same time. The nodes' clocks differ,
so rows of two partitions with the same timestamp need not have existed together. If all of them are unchanged when they
are read again, they did exist together in between. But keys that did not exist may have been created and deleted
meanwhile. Where the transaction depends on missing keys, everything is read once more from a snapshot that is later
than all responses.
"""

from asyncio import gather
from typing import TYPE_CHECKING, Any

from kvstore.client.options import ReadMode
from kvstore.client.rpc.bulk import Bulk
from kvstore.client.rpc.read_requests import MultiGetCall, ScanPageCall
from kvstore.client.rpc.request_batch import RequestBatch, copy_error
from kvstore.client.rpc.routing import Route
from kvstore.client.transactions.read_write_set import PartitionAccesses, conflict_error
from kvstore.core.commands import Stored, decode_results, encode
from kvstore.core.errors import HistoryGone, KvError, MalformedFrame, TransactionConflict
from kvstore.core.ids import GroupId, OperationId
from kvstore.core.transaction_messages import LockRequest, RangeCheck, digest_of
from kvstore.v1 import kv_pb2 as pb

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt


class OpenOperation:
    """A transaction's operation number, in use until the transaction ends. Implements
    `write_requests.PendingOperation`.
    """

    __slots__ = ("finished", "first")

    def __init__(self, first: int) -> None:
        self.first, self.finished = first, False


class LockedReads(MultiGetCall):
    """Reads that lock their keys first. The future gets the rows and the stamp of the receipt."""

    __slots__ = ("lock", "poll_s")

    def __init__(self, route: Route, group: GroupId, deadline: float, lock: LockRequest) -> None:
        super().__init__(route, group, deadline, ReadMode(pb.READ_LEVEL_LINEARIZABLE))
        self.lock, self.poll_s = lock, lock.lease_ms / 1_000

    def fill(self, call: pb.Call) -> None:
        super().fill(call)
        call.read.lock = encode(self.lock)

    def settle(self, reply: pb.Reply) -> None:
        rows = self.rows(reply)
        if self.futures and not self.futures[0].done():
            self.futures[0].set_result((rows, reply.receipt.stamp))


class TransactionEnd(RequestBatch):
    """An encoded PrepareRequest, Commit or Release. The future gets the Result, or None for a Release."""

    __slots__ = ("acks", "message", "operation")

    is_write = True

    def __init__(
        self, route: Route, group: GroupId, deadline: float, operation: OperationId, message: bytes, acks: int = 0
    ) -> None:
        super().__init__(route, group, deadline)
        self.operation, self.message, self.acks = operation, message, acks

    def fill(self, call: pb.Call) -> None:
        call.write.commands = self.message
        call.write.acks = self.acks  # type: ignore[assignment]  # the number of an enum; the stub wants the enum

    def settle(self, reply: pb.Reply) -> None:
        results = decode_results(reply.results) if reply.results else []
        if len(results) > 1:
            raise MalformedFrame(f"{len(results)} results for one transaction")
        if self.futures and not self.futures[0].done():
            self.futures[0].set_result(results[0] if results else None)

    def error_at(self, position: int, error: KvError) -> KvError:
        facts: dict[str, Any] = {"operation": str(self.operation), "group": self.group}
        return copy_error(error, **facts)


# ── validation of read-only transactions ──────────────────────────────────────────────────────────────────────────────


async def validate_reads(attempt: "Attempt", deadline: float) -> None:
    """Raise TransactionConflict if anything that was read has changed."""
    parts = {group: part for group, part in attempt.read_write_set.parts.items() if part.checks or part.ranges}
    if len(parts) <= 1 and (attempt.as_of or attempt.read_write_set.operations <= 1):
        return  # one partition returned everything from one snapshot
    await _compare(attempt, parts, deadline, ReadMode(pb.READ_LEVEL_LINEARIZABLE))
    if any(part.ranges or 0 in part.checks.values() for part in parts.values()):
        try:
            mode = ReadMode(pb.READ_LEVEL_SNAPSHOT, as_of=attempt.dispatcher.latest_stamp)
            await _compare(attempt, parts, deadline, mode)
        except HistoryGone:
            raise TransactionConflict(
                "keys that the transaction has read changed during the commit; nothing was written"
            ) from None


async def _compare(
    attempt: "Attempt", parts: dict[GroupId, PartitionAccesses], deadline: float, mode: ReadMode
) -> None:
    """Read all keys and ranges again. Raises TransactionConflict if any has changed."""
    await gather(*(_validate_keys(attempt, route, parts, deadline, mode) for route in set(attempt.routes.values())))
    ranges = [(attempt.routes[group], group, each) for group, part in parts.items() for each in part.ranges]
    await gather(*(_validate_range(attempt, *each, deadline, mode) for each in ranges))


async def _validate_keys(
    attempt: "Attempt", route: Route, parts: dict[GroupId, PartitionAccesses], deadline: float, mode: ReadMode
) -> None:
    """Compare the keys of one keyspace."""
    checks = {key: stamp for group in route.groups if group in parts for key, stamp in parts[group].checks.items()}
    rows = await Bulk(attempt.dispatcher, route, deadline).read(list(checks), mode)
    for (key, stamp), row in zip(checks.items(), rows, strict=True):
        if stamp != (row.stamp if isinstance(row, Stored) else 0):
            raise conflict_error(key)


async def _validate_range(
    attempt: "Attempt", route: Route, group: GroupId, what: RangeCheck, deadline: float, mode: ReadMode
) -> None:
    rows: list[tuple[bytes, int]] = []
    start, more = what.start, True
    while more:
        page = pb.Page(start=start, end=what.end, keys_only=True, level=mode.level, as_of=mode.as_of)  # type: ignore[arg-type]
        batch = ScanPageCall(route, group, deadline, page)
        future = batch.create_future(attempt.dispatcher.loop)
        attempt.dispatcher.enqueue(batch)
        found, more = await future
        rows += [(key, row.stamp) for key, row in found]
        start = found[-1][0] + b"\0" if more else b""
    if digest_of(rows) != what.digest:
        raise TransactionConflict(f"the range from {what.start!r} changed since it was read; nothing was written")
