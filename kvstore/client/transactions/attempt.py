"""One attempt of a transaction: reads rows, acquires locks, and commits or rolls back."""

from asyncio import Future, Lock, TimerHandle, shield
from collections.abc import Callable
from enum import StrEnum
from typing import Any, Final

from kvstore.client.options import Acks, WriteMode
from kvstore.client.rpc.bulk import acquire_capacity
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.client.rpc.request_batch import OPERATION_BYTES, copy_error
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.scan import Range
from kvstore.client.transactions.read_write_set import ReadWriteSet, TransactionScan, apply_own_write, conflict_error
from kvstore.client.transactions.requests import LockedReads, OpenOperation, TransactionEnd, validate_reads
from kvstore.core.causality import Versions
from kvstore.core.commands import Command, Kind, Result, Status, Stored, encode
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    HistoryGone,
    InvalidRequest,
    KvError,
    PreconditionFailed,
    TransactionConflict,
    TransactionExpired,
    ValueTooLarge,
    WrongMode,
    WrongType,
)
from kvstore.core.ids import GroupId, OperationId
from kvstore.core.transaction_messages import DURATION_MS_MAX, Commit, LockRequest, PrepareRequest, Release
from kvstore.v1 import kv_pb2 as pb

DURATION_S_MAX: Final = DURATION_MS_MAX / 1000
RELEASE_S_MAX: Final = 5.0
"""Seconds for which the client tries to release locks."""


class Strategy(StrEnum):
    """How a transaction prevents conflicting changes by others."""

    OPTIMISTIC = "optimistic"
    """Without locks: conflicts are detected at the commit. Best if few transactions use the same keys."""
    PESSIMISTIC = "pessimistic"
    """With a lock on each key, acquired before it is read or written. Other transactions wait."""


class Isolation(StrEnum):
    """How far a transaction is isolated from others."""

    SERIALIZABLE = "serializable"
    """Transactions appear to run one after the other, in the order of real time."""
    SNAPSHOT = "snapshot"
    """All reads are from one snapshot, and no two concurrent transactions write the same key. Keys that are only
    read may change meanwhile.
    """


_SERIALIZABLE, _PESSIMISTIC = Isolation.SERIALIZABLE, Strategy.PESSIMISTIC
_MAJORITY_WRITE, _DEFAULT_WRITE = WriteMode(pb.ACKS_MAJORITY), WriteMode(pb.ACKS_UNSPECIFIED)


class Attempt:
    """One attempt of a transaction. It begins with the first request and ends with `commit` or `roll_back`."""

    def __init__(
        self, dispatcher: RequestDispatcher, strategy: Strategy | None, level: Isolation, seconds: float, started: int
    ) -> None:
        self.dispatcher, self.strategy, self.level = dispatcher, strategy, level
        """If `strategy` is None, that of the first keyspace used applies."""
        self.is_serializable = level is _SERIALIZABLE
        self.expires_at = dispatcher.clock() + seconds
        self.started = started
        """The stamp of the first response, kept when the transaction is run again: the older transaction wins a
        lock. 0: not known yet.
        """
        self.as_of = 0
        """Timestamp of the snapshot for reads without a lock; 0: not chosen yet."""
        self.read_write_set = ReadWriteSet()
        self.end_state = ""
        """How it ended, as part of a message; empty while it is open."""
        self.routes: dict[GroupId, Route] = {}
        """The routes of the groups that it uses."""
        self._snapshot_lock = Lock()
        self._client = dispatcher.operation_ids.client
        """The client id at the beginning. A forked process has another one and must not end its parent's
        transaction.
        """
        self._error: KvError | None = None
        """The error that ended it."""
        self._commit: Future[Any] | None = None
        """The pending commit, once it may have been sent."""
        self._operation: OpenOperation | None = None
        self._locked: set[GroupId] = set()
        self._timer: TimerHandle | None = None

    @property
    def operation(self) -> OperationId | None:
        """Its operation id, the same in every partition; None if nothing was locked or written yet."""
        return (
            None
            if self._operation is None
            else OperationId(self.dispatcher.operation_ids.client, self._operation.first)
        )

    @property
    def is_open(self) -> bool:
        return not self.end_state and self._error is None and self.dispatcher.clock() < self.expires_at

    def check(self, route: Route | None = None) -> None:
        """Raise an error if the transaction cannot continue: InvalidRequest, TransactionExpired, WrongMode or the
        error that ended it.
        """
        self.dispatcher.check_not_forked(self._client, "transaction")
        if self._error is not None:
            raise copy_error(self._error)
        if self.end_state:
            raise InvalidRequest(f"this transaction {self.end_state}: begin another one")
        if self.dispatcher.clock() >= self.expires_at:
            raise self._fail(self._expired_error())
        if route is not None and route.info.mode != "leader":
            raise WrongMode(
                f"keyspace {route.info.name!r} is {route.info.mode}: its writes have no single order, which "
                "transactions need; batch(atomic=True) writes keys of one partition there together"
            )
        if route is not None and self.strategy is None:
            self.strategy = Strategy(route.info.transactions)

    @staticmethod
    def _expired_error() -> KvError:
        return TransactionExpired(
            "the transaction exceeded its time limit; nothing was written: make it smaller, or use a longer "
            f"timeout (at most {DURATION_S_MAX:.0f} s)"
        )

    def _fail(self, error: KvError) -> KvError:
        """End the transaction with an error and release its locks."""
        self._error = error
        self._release()
        self._finish()
        return error

    # --- reads --------------------------------------------------------------------------------------------------------

    async def get(self, route: Route, key: bytes, deadline: float, *, exclusive: bool = False) -> Stored | None:
        """Return the value of a key as the transaction sees it. `exclusive` locks the key against other writers
        until the end.
        """
        self.check(route)
        own = self.read_write_set.part(route.group_of(key)).writes.get(key) if self.read_write_set.writes else None
        if own is not None and own.kind != Kind.UPDATE:
            return apply_own_write(key, None, own)
        return apply_own_write(key, await self._read_committed(route, key, deadline, exclusive), own)

    async def _read_committed(self, route: Route, key: bytes, deadline: float, exclusive: bool) -> Stored | None:
        """Read the committed row of a key, and record or lock its version for the commit."""
        group = route.group_of(key)
        self.routes[group] = route
        locks = self.strategy is _PESSIMISTIC and (exclusive or self.is_serializable)
        try:
            row = await self._read_with_snapshot(route, key, deadline, locks, exclusive)
            found = 0 if row is None else row.stamp
            if exclusive or self.is_serializable:
                self.read_write_set.read(group, key, found)
            if locks and not self.is_serializable:
                if not self.as_of:  # reads without a lock use a snapshot from a time at which this lock was held
                    await self._read_with_snapshot(route, key, deadline, False, False)
                if found > self.as_of:
                    raise conflict_error(key)
        except HistoryGone:
            raise self._fail(conflict_error(key)) from None
        except TransactionConflict as error:
            error.facts.setdefault("key", key)
            self._fail(error)
            raise
        except DeadlineExceeded:
            if self.dispatcher.clock() >= self.expires_at:
                raise self._fail(self._expired_error()) from None
            if locks:
                message = f"{key!r} could not be locked before the deadline: another transaction may have it"
                raise DeadlineExceeded(message, key=key) from None
            raise
        return row

    async def _read_with_snapshot(
        self, route: Route, key: bytes, deadline: float, locks: bool, exclusive: bool
    ) -> Stored | None:
        """Read a row. The first response determines the snapshot's timestamp, so concurrent reads wait for it."""
        if not self._has_snapshot(locks):
            async with self._snapshot_lock:
                if not self._has_snapshot(locks):
                    known = self.dispatcher.latest_stamp
                    row, stamp = await self._read_row(route, key, deadline, locks, exclusive)
                    self.started = self.started or stamp
                    if locks or stamp >= known:
                        self.as_of = self.as_of if locks else stamp
                        return row
                    self.as_of = known  # that node's clock is behind: the client has already seen a later stamp
        return (await self._read_row(route, key, deadline, locks, exclusive))[0]

    def _has_snapshot(self, locks: bool) -> bool:
        return (self.started if locks else self.as_of) != 0

    async def _read_row(
        self, route: Route, key: bytes, deadline: float, locks: bool, exclusive: bool
    ) -> tuple[Stored | None, int]:
        deadline, weight = min(deadline, self.expires_at), len(key) + OPERATION_BYTES + route.value_bytes
        if not (route.is_valid and self.dispatcher.in_flight_limit.try_acquire(1, weight)):
            await acquire_capacity(self.dispatcher, route, 1, weight, deadline)
        if not locks:  # batched with all other reads of the same snapshot
            batcher = self.dispatcher.batchers.snapshot_reads(route, self.as_of)
            found, receipt = await batcher.add_in_full(key, deadline, weight)
            assert not isinstance(found, Versions), "there is a leader"
            return found, receipt.stamp
        group = route.group_of(key)
        left_ms = max(1, int((self.expires_at - self.dispatcher.clock()) * 1000))
        lock = LockRequest(
            self.dispatcher.operation_ids.client, self._operation_id().first, self.started, exclusive, left_ms
        )
        self._locked.add(group)
        batch = LockedReads(route, group, deadline, lock)
        batch.keys, batch.size = [key], weight
        future = batch.create_future(self.dispatcher.loop)
        self.dispatcher.enqueue(batch)
        (row,), stamp = await future
        return row, stamp

    async def scan(self, route: Route, what: Range, until: Callable[[], float]) -> TransactionScan:
        """Scan a range as the transaction sees it now, including its own writes."""
        self.check(route)
        self.routes.update(dict.fromkeys(route.groups, route))
        snapshot = self.strategy is Strategy.OPTIMISTIC or not self.is_serializable
        if snapshot and not self.as_of:
            await self._read_with_snapshot(route, what.start or b"\0", until(), False, False)
        return TransactionScan(self, route, what, until, self.as_of if snapshot else 0)

    # --- writes -------------------------------------------------------------------------------------------------------

    async def write(self, route: Route, command: Command, deadline: float) -> None:
        """Put or delete a key at the commit."""
        group = await self._prepare_write(route, command.key, deadline)
        self.read_write_set.write(group, command)

    async def add(self, route: Route, key: bytes, amount: int, deadline: float) -> None:
        """Add to a counter at the commit."""
        group = await self._prepare_write(route, key, deadline)
        self.read_write_set.add(group, key, amount)

    async def _prepare_write(self, route: Route, key: bytes, deadline: float) -> GroupId:
        """Prepare the write of a key. A pessimistic transaction locks it now."""
        self.check(route)
        group = route.group_of(key)
        self.routes[group] = route
        if self.strategy is _PESSIMISTIC and key not in self.read_write_set.part(group).writes:
            await self._read_committed(route, key, deadline, True)
        return group

    # --- commit and rollback ------------------------------------------------------------------------------------------

    async def commit(self, deadline: float) -> None:
        """Write everything atomically. Raises TransactionConflict, TransactionExpired and the errors of writes."""
        self.check()
        writes, self.end_state = self.read_write_set.writes, "may be committed"
        try:
            if writes:
                await self._write_all(deadline)
            elif self.is_serializable:
                await validate_reads(self, deadline)
            self.end_state = "was committed"
        except KvError as error:
            if error.definite or not writes:
                self.end_state = "was not committed"
            raise
        except BaseException:  # cancelled
            if self._commit is None and self._operation is not None:  # nothing was sent
                self.end_state = "was not committed"
            raise
        finally:
            if self._commit is None or self._commit.done():
                self._end_locks()
            else:  # cancelled after the commit was sent: the locks end with it
                self.dispatcher.cleanup_tasks.add(self._commit)
                self._commit.add_done_callback(self._committed_late)

    def _committed_late(self, answer: "Future[Any]") -> None:
        """Handle the response to a commit whose call was cancelled."""
        self.dispatcher.cleanup_tasks.discard(answer)
        error = answer.exception()
        if error.definite if isinstance(error, KvError) else answer.result().status != Status.WRITTEN:
            self.end_state = "was not committed"
        self._end_locks()

    def _end_locks(self) -> None:
        if (
            not self.read_write_set.writes or self.end_state == "was not committed"
        ):  # otherwise the commit itself releases them
            self._release()
        self._finish()

    async def _write_all(self, deadline: float) -> None:
        single = self.read_write_set.single_write() if self._operation is None else None
        if single is not None and (self.is_serializable or 0 < single[3] <= self.as_of):
            await self._write_one(*single, deadline)
            return
        operation_ids, operation = self.dispatcher.operation_ids, self._operation_id()
        client, answered_below = operation_ids.client, operation_ids.answered_below()
        snapshot = 0 if self.is_serializable else self.as_of
        shares = self.read_write_set.prepare_requests(client, answered_below, operation.first, snapshot)
        anchor, first = shares[0]
        message: PrepareRequest | Commit = first
        if len(shares) > 1:
            message = Commit(client, answered_below, operation.first, [(group, encode(each)) for group, each in shares])
        route = self.routes[anchor]
        named = OperationId(client, operation.first)
        batch = TransactionEnd(route, anchor, deadline, named, encode(message), _mode_of(route).acks)
        batch.size = self.read_write_set.size
        await acquire_capacity(self.dispatcher, route, 1, batch.size, deadline)
        self._commit = batch.create_future(self.dispatcher.loop)
        self.dispatcher.enqueue(batch)
        result: Result = await shield(self._commit)
        if result.status != Status.WRITTEN:
            raise error_of_result(result, [each for _, each in shares])

    async def _write_one(self, group: GroupId, command: Command, condition: int, stamp: int, deadline: float) -> None:
        """Commit a transaction with a single key as a compare-and-set, which is batched with other writes."""
        route = self.routes[group]
        weight = len(command.key) + len(command.value) + OPERATION_BYTES
        await acquire_capacity(self.dispatcher, route, 1, weight, deadline)
        batcher = self.dispatcher.batchers.writes(route, _mode_of(route))
        try:
            await batcher.add(
                command.kind, command.key, command.value, condition, stamp, deadline, ttl_ms=command.ttl_ms
            )
        except PreconditionFailed:
            raise conflict_error(command.key) from None

    def roll_back(self) -> None:
        """End the transaction without writing anything. No effect if it has ended."""
        if not self.end_state and self._client == self.dispatcher.operation_ids.client:
            self.end_state = "was rolled back"
            self._release()
            self._finish()

    # --- locks --------------------------------------------------------------------------------------------------------

    def _operation_id(self) -> OpenOperation:
        """Return the transaction's operation id, allocated on first use."""
        if self._operation is None:
            operation_ids = self.dispatcher.operation_ids
            self._operation = OpenOperation(operation_ids.allocate(1))
            operation_ids.add_pending(self._operation)
            # An abandoned transaction ends at its timeout: then its locks are released, and nodes need not keep results
            # for it.
            left_s = self.expires_at - self.dispatcher.clock()
            self._timer = self.dispatcher.loop.call_later(left_s, self._on_timeout)
            self.dispatcher.before_close[self._on_client_close] = None
        return self._operation

    def _on_timeout(self) -> None:
        if not self.end_state:
            self._fail(self._expired_error())

    def _on_client_close(self) -> None:
        if not self.end_state:
            self._fail(ClientClosed())

    def _release(self) -> None:
        """Release all locks without waiting for the responses. Locks that cannot be released expire."""
        locked, self._locked = self._locked, set()
        named = self.operation
        if named is None:
            return
        message, deadline = encode(Release(*named)), self.dispatcher.clock() + RELEASE_S_MAX
        for group in locked:
            batch = TransactionEnd(self.routes[group], group, deadline, named, message)
            self.dispatcher.in_flight_limit.acquire_now(1, 0)
            answer = batch.create_future(self.dispatcher.loop)
            self.dispatcher.cleanup_tasks.add(answer)
            answer.add_done_callback(self._on_released)
            self.dispatcher.enqueue(batch)

    def _on_released(self, answer: "Future[Any]") -> None:
        """Retrieve the error, so that asyncio does not log it."""
        self.dispatcher.cleanup_tasks.discard(answer)
        if not answer.cancelled():
            answer.exception()

    def _finish(self) -> None:
        """Stop the timer and mark the operation number as unused."""
        if self._operation is not None:
            self._operation.finished = True
            self.dispatcher.before_close.pop(self._on_client_close, None)
        if self._timer is not None:
            self._timer.cancel()


def _mode_of(route: Route) -> WriteMode:
    """Return the mode of a commit: a majority at least acknowledges it."""
    return _MAJORITY_WRITE if route.info.acks == Acks.LEADER else _DEFAULT_WRITE


def error_of_result(result: Result, shares: list[PrepareRequest]) -> KvError:
    """Return the error for a transaction that was refused."""
    key = result.context
    if not key and len(shares) == 1:
        key = shares[0].key_at(result.stamp)
    match result.status:
        case Status.WRONG_TYPE:
            return WrongType(f"{key!r} is not a counter; nothing was written", key=key)
        case Status.OUT_OF_RANGE:
            return InvalidRequest(f"the counter {key!r} would leave 64 bits; nothing was written", key=key)
        case Status.TOO_LARGE:
            return ValueTooLarge(f"{key!r} would exceed the size limit of its keyspace; nothing was written", key=key)
    if not key:
        return TransactionConflict(
            "another client changed keys that the transaction reads or writes; nothing was written"
        )
    return conflict_error(key)
