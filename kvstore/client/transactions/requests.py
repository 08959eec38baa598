"""Requests of transactions: locking reads, commits, releases of locks, and the validation of read-only transactions.

The validation confirms that all rows which a transaction has read existed at the same time. The nodes' clocks differ,
so rows of two partitions with the same timestamp need not have existed together. If all of them are unchanged when they
are read again, they did exist together in between. But keys that did not exist may have been created and deleted
meanwhile. Where the transaction depends on missing keys, everything is read once more from a snapshot that is later
than all responses. No validation is needed if one log has ordered the snapshot: that of a single partition, or of a
group that carries the whole keyspace (`node/leader/spanning.py`).
"""

from asyncio import Future, gather
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.options import ReadMode
from kvstore.client.rpc.batching import LATEST, ReadBatcher
from kvstore.client.rpc.bulk import acquire_capacity, cancel_all
from kvstore.client.rpc.read_requests import MultiGetCall, ReadCall, ScanPageCall
from kvstore.client.rpc.request_batch import (
    CALL_BYTES_MAX,
    CALL_OPERATIONS_MAX,
    OPERATION_BYTES,
    RequestBatch,
    copy_error,
)
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.transactions.read_write_set import conflict_error
from kvstore.core.commands import Result, StoredValue, decode_results, encode
from kvstore.core.errors import HistoryGone, KvError, MalformedFrame, TransactionConflict
from kvstore.core.ids import ClientId, GroupId, OperationId
from kvstore.core.transaction_messages import (
    LOCK_BATCH_BYTES_MAX,
    CommitBatch,
    CommitRequest,
    LockRequest,
    RangeCheck,
    Release,
    Shares,
    decode_commit_results,
    decode_lock_grants,
    digest_of,
)
from kvstore.v1 import kv_pb2 as pb

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt

RELEASE_S_MAX: Final = 5.0
"""Seconds for which the client tries to release locks."""
LockedRows = tuple[Sequence[StoredValue | None], int]
"""The row of a locked key, and the first stamp of its transaction."""


class OpenOperation:
    """A transaction's operation number, in use until the transaction ends. Implements
    `write_requests.PendingOperation`.
    """

    __slots__ = ("finished", "first")

    def __init__(self) -> None:
        self.first, self.finished = 0, False


class LockedReads(MultiGetCall):
    """A read that waits for the lock of its key. The future gets `LockedRows`."""

    __slots__ = ("lock", "poll_s")

    def __init__(self, route: Route, key: bytes, deadline: float, lock: LockRequest, wait_s: float) -> None:
        super().__init__(route, route.group_of(key), deadline, LATEST)
        self.keys, self.lock, self.poll_s = [key], lock, wait_s

    def fill(self, call: pb.Call) -> None:
        super().fill(call)
        call.read.lock = encode(self.lock)

    def settle(self, reply: pb.Reply) -> None:
        rows = self.rows(reply)
        if self.futures and not self.futures[0].done():
            self.futures[0].set_result((rows, reply.receipt.stamp))


class LockBatch(ReadCall):
    """Reads with locks, of any transactions, in the partitions of one keyspace that one Raft group carries.

    Each future gets what that of `LockedReads` does. A read that would have to wait is sent again in a call of its own,
    and so are all if the leader refuses the batch.
    """

    __slots__ = ("_locks", "_runtime", "_waits_s")

    def __init__(self, runtime: ClientRuntime, route: Route, target: GroupId, deadline: float) -> None:
        """Open the batch of a target (`Route.common_target`), and queue it."""
        super().__init__(route, target, deadline, LATEST)
        self._runtime, self.spans = runtime, True
        self._locks: list[LockRequest] = []
        self._waits_s: list[float] = []
        self.open_batches = runtime.batchers.open_locks
        self.open_batches[target] = self
        runtime.dispatcher.enqueue(self)

    def add(self, key: bytes, lock: LockRequest, size: int, deadline: float, wait_s: float) -> "Future[LockedRows]":
        """Add a read. The caller has acquired its size from the in-flight limit."""
        self.keys.append(key)
        self._locks.append(lock)
        self._waits_s.append(wait_s)
        return _add_operation(self._runtime, self, size, deadline, LOCK_BATCH_BYTES_MAX)

    def keep(self, positions: list[int]) -> None:
        super().keep(positions)
        self._take_keys(self, positions)
        self._locks = [self._locks[position] for position in positions]
        self._waits_s = [self._waits_s[position] for position in positions]

    def fill(self, call: pb.Call) -> None:
        super().fill(call)
        call.read.lock, call.read.spans = encode(self._locks), True

    def settle(self, reply: pb.Reply) -> None:
        grants = decode_lock_grants(reply.versions)
        if len(grants) != len(self.futures):
            raise MalformedFrame(f"{len(grants)} results for {len(self.futures)} locks")
        for position, (future, grant) in enumerate(zip(self.futures, grants, strict=True)):
            if future.done():
                continue
            if grant is None:
                self._runtime.dispatcher.enqueue_parts(self, [self._alone(position)])
            else:
                future.set_result(((grant.row,), grant.started))
        if granted := len(grants) - grants.count(None):
            self.route.update_value_size(len(reply.versions) // granted)

    def split_by_partition(self) -> Sequence[RequestBatch]:
        return [self._alone(position) for position in range(len(self.futures))]

    def split(self) -> Sequence[RequestBatch]:
        return self.split_by_partition()

    def _alone(self, position: int) -> LockedReads:
        """Return a call for one of the reads, which continues its attempts."""
        key, deadline = self.keys[position], self.deadlines[position]
        part = LockedReads(self.route, key, deadline, self._locks[position], self._waits_s[position])
        part.futures, part.deadlines = [self.futures[position]], [deadline]
        part.size, part.first_sent, part.failed_attempts = (
            self.size // self.count,
            self.first_sent,
            self.failed_attempts,
        )
        return part


def _add_operation(
    runtime: ClientRuntime, batch: RequestBatch, size: int, deadline: float, bytes_max: int
) -> Future[Any]:
    """Return the future for a further operation of an open batch, and seal the batch if it is full."""
    future = runtime.loop.create_future()
    batch.futures.append(future)
    batch.deadlines.append(deadline)
    if deadline < batch.deadline:
        batch.deadline = deadline
        runtime.dispatcher.wake_by(deadline)
    batch.size += size
    if batch.size >= bytes_max or len(batch.futures) >= CALL_OPERATIONS_MAX:
        batch.seal()
    return future


class TransactionEnd(RequestBatch):
    """An encoded PrepareRequest, CommitRequest or Release. The future gets the Result; None for a Release."""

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
        return _error_of(self.operation, self.group, error)


def _error_of(operation: OperationId, anchor: GroupId, error: KvError) -> KvError:
    """Return the error of a commit, with the facts that `outcome` needs."""
    facts: dict[str, Any] = {"operation": str(operation), "group": anchor}
    return copy_error(error, **facts)


def lock_key(
    runtime: ClientRuntime, route: Route, key: bytes, lock: LockRequest, size: int, deadline: float, wait_s: float
) -> "Future[LockedRows]":
    """Send a read that locks its key. The caller has acquired its size from the in-flight limit."""
    batch = LockedReads(route, key, deadline, lock, wait_s)
    batch.size = size
    future = batch.create_future(runtime.loop)
    runtime.dispatcher.enqueue(batch)
    return future


def release_locks(runtime: ClientRuntime, route: Route, group: GroupId, operation: OperationId) -> None:
    """Release a transaction's locks in one partition, without waiting for the response. If that fails, they expire."""
    batch = TransactionEnd(route, group, runtime.clock() + RELEASE_S_MAX, operation, encode(Release(*operation)))
    runtime.in_flight_limit.acquire_now(1, 0)
    runtime.await_on_close(batch.create_future(runtime.loop))
    runtime.dispatcher.enqueue(batch)


def commit_request(route: Route, shares: Shares, deadline: float, acks: int) -> TransactionEnd:
    """Return the call that commits one transaction. `route` is that of the first share."""
    anchor, first = next(iter(shares.items()))
    encoded: list[tuple[int, bytes]] = [(group, encode(share)) for group, share in shares.items()]
    message = encoded[0][1]
    if len(shares) > 1:
        message = encode(CommitRequest(first.client, first.answered_below, first.sequence, encoded))
    return TransactionEnd(route, anchor, deadline, _operation_of(shares), message, acks)


def _operation_of(shares: Shares) -> OperationId:
    share = next(iter(shares.values()))
    return OperationId(ClientId(share.client), share.sequence)


class Commits(RequestBatch):
    """Commits of transactions without locks, in the partitions of one keyspace that one Raft group carries.

    Each future gets a Result. A commit that the leader leaves undecided is sent again in a call of its own, with the
    same operation id, and so are all if it refuses the batch.
    """

    __slots__ = ("_acks", "_runtime", "_transactions")

    is_write = spans = proves_leader = True

    def __init__(self, runtime: ClientRuntime, route: Route, target: GroupId, deadline: float, acks: int) -> None:
        """Open the batch of a target (`Route.common_target`), and queue it."""
        super().__init__(route, target, deadline)
        self._runtime, self._acks = runtime, acks
        self._transactions: list[Shares] = []
        self.open_batches = runtime.batchers.open_commits
        self.open_batches[target] = self
        runtime.dispatcher.enqueue(self)

    def add(self, shares: Shares, size: int, deadline: float) -> "Future[Result]":
        """Add a commit. The caller has acquired its size from the in-flight limit."""
        self._transactions.append(shares)
        return _add_operation(self._runtime, self, size, deadline, CALL_BYTES_MAX)

    def keep(self, positions: list[int]) -> None:
        super().keep(positions)
        self._transactions = [self._transactions[position] for position in positions]

    def fill(self, call: pb.Call) -> None:
        call.write.commands = encode(CommitBatch(self._transactions))
        call.write.acks = self._acks  # type: ignore[assignment]  # the number of an enum; the stub wants the enum

    def settle(self, reply: pb.Reply) -> None:
        results = decode_commit_results(reply.results)
        if len(results) != len(self.futures):
            raise MalformedFrame(f"{len(results)} results for {len(self.futures)} transactions")
        for position, (future, result) in enumerate(zip(self.futures, results, strict=True)):
            if future.done():
                continue
            if result is None:
                self._runtime.dispatcher.enqueue_parts(self, [self._alone(position)])
            else:
                future.set_result(result)

    def split_by_partition(self) -> Sequence[RequestBatch]:
        return [self._alone(position) for position in range(len(self.futures))]

    def _alone(self, position: int) -> TransactionEnd:
        """Return a call for one of the commits, which continues its attempts."""
        part = commit_request(self.route, self._transactions[position], self.deadlines[position], self._acks)
        part.futures, part.deadlines = [self.futures[position]], [self.deadlines[position]]
        part.size, part.first_sent = len(part.message), self.first_sent
        part.maybe_applied, part.failed_attempts = self.maybe_applied, self.failed_attempts
        return part

    def error_at(self, position: int, error: KvError) -> KvError:
        shares = self._transactions[position]
        return _error_of(_operation_of(shares), next(iter(shares)), error)


# ── validation of read-only transactions ──────────────────────────────────────────────────────────────────────────────


async def validate_reads(attempt: "Attempt", deadline: float) -> None:
    """Raise TransactionConflict if anything that was read has changed."""
    read = attempt.read_write_set
    if read.operations <= 1 or (attempt.reads_snapshot and _is_ordered_by_one_log(attempt)):
        return
    await _compare(attempt, deadline, LATEST)
    if read.ranges or 0 in read.checks.values():
        try:
            mode = ReadMode(pb.READ_LEVEL_SNAPSHOT, as_of=attempt.runtime.latest_stamp)
            await _compare(attempt, deadline, mode)
        except HistoryGone:
            raise TransactionConflict(
                "keys that the transaction has read changed during the commit; nothing was written"
            ) from None


def _is_ordered_by_one_log(attempt: "Attempt") -> bool:
    read = attempt.read_write_set
    if all(route is attempt.covered for route, *_ in (*read.checks, *read.ranges)):
        return True
    return len({route.group_of(key) for route, key in read.checks} | {group for _, group, _ in read.ranges}) == 1


async def _compare(attempt: "Attempt", deadline: float, mode: ReadMode) -> None:
    """Read all keys and ranges again. Raises TransactionConflict if any has changed."""
    read = attempt.read_write_set
    await _validate_keys(attempt, deadline, mode)
    if read.ranges:
        await gather(*(_validate_range(attempt, *each, deadline, mode) for each in read.ranges))


async def _validate_keys(attempt: "Attempt", deadline: float, mode: ReadMode) -> None:
    """Compare the keys. Their reads share batches with the other reads of the client."""
    runtime, checks = attempt.runtime, attempt.read_write_set.checks
    batchers: dict[Route, ReadBatcher[StoredValue | None]] = {}
    reads: list[Future[StoredValue | None]] = []
    try:
        for route, key in checks:
            weight = len(key) + OPERATION_BYTES + route.value_bytes
            await acquire_capacity(runtime, route, 1, weight, deadline)
            if route not in batchers:
                batchers[route] = runtime.batchers.reads(route, mode)
            reads.append(batchers[route].add(key, deadline, weight))
        for ((_, key), stamp), read in zip(checks.items(), reads, strict=True):
            row = await read
            if stamp != (0 if row is None else row.stamp):
                raise conflict_error(key)
    except BaseException:
        cancel_all(reads)
        raise


async def _validate_range(
    attempt: "Attempt", route: Route, group: GroupId, what: RangeCheck, deadline: float, mode: ReadMode
) -> None:
    rows: list[tuple[bytes, int]] = []
    start: bytes | None = what.start
    while start is not None:
        page = pb.Page(start=start, end=what.end, keys_only=True, level=mode.level, as_of=mode.as_of)  # type: ignore[arg-type]
        batch = ScanPageCall(route, group, deadline, page)
        future = batch.create_future(attempt.runtime.loop)
        attempt.runtime.dispatcher.enqueue(batch)
        found, resume = await future
        rows += [(key, row.stamp) for key, row in found]
        start = resume or None
    if digest_of(rows) != what.digest:
        raise TransactionConflict(f"the range from {what.start!r} changed since it was read; nothing was written")
