"""Batchers: collect single operations into request batches until their node can take them (hot path).

There is one batcher for each keyspace and mode (`options.ReadMode`, `WriteMode`); callers look it up once and keep it.
Adding an operation costs a hash, a future and five list entries; all other costs arise once per batch.

`InFlightLimit` bounds the number and size of outstanding operations, so that memory stays bounded under overload.
"""

from asyncio import AbstractEventLoop, Future
from collections import defaultdict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from mmh3 import mmh3_x64_128_utupledigest

from kvstore.client.options import ReadMode, WriteMode
from kvstore.client.rpc.read_requests import FullRow, SingleReads, reads_may_span
from kvstore.client.rpc.request_batch import (
    CALL_BYTES_MAX,
    CALL_OPERATIONS_MAX,
    OPERATION_BYTES,
    READ_BYTES_MAX,
)
from kvstore.client.rpc.routing import Route, RouteVersion
from kvstore.client.rpc.write_requests import SingleWrites, writes_may_span
from kvstore.core.errors import KvError
from kvstore.core.ids import GroupId
from kvstore.v1 import kv_pb2 as pb

if TYPE_CHECKING:
    from kvstore.client.rpc.runtime import ClientRuntime

B = TypeVar("B")
R = TypeVar("R")
"""What the future of an operation gets."""
LATEST = ReadMode(pb.READ_LEVEL_LINEARIZABLE)
SNAPSHOT_BATCHERS_MAX = 32
READ_BATCHERS_MAX = 32
"""For each keyspace: every read may have another `max_staleness`."""


class Batcher:
    """Has the open batch of each partition of a keyspace: the one to which operations are added until it is sent.

    If its batches `may_span`, the partitions of a Raft group share one.
    """

    __slots__ = (
        "_create_future",
        "_full",
        "_groups",
        "_may_span",
        "_open_batches",
        "_runtime",
        "_shift",
        "route",
        "version",
    )

    def __init__(self, runtime: "ClientRuntime", route: Route, full: bool, may_span: bool) -> None:
        self._runtime, self._create_future = runtime, runtime.loop.create_future
        self.route, self.version, self._shift = route, route.version, route.shift
        self._groups = route.targets_for(may_span)
        self._full, self._may_span = full, may_span
        self._open_batches: dict[GroupId, Any] = {}

    def make_room(self, operations: int, bytes_max: int) -> None:
        """Seal the batches that have no room for this many operations, or this size already. So the keys of one
        partition that are added next get into the same call, and no reader sees only a part of them.
        """
        for batch in list(self._open_batches.values()):
            if len(batch.keys) + operations >= CALL_OPERATIONS_MAX or batch.size >= bytes_max:
                batch.seal()

    def seal_all(self) -> None:
        for batch in list(self._open_batches.values()):
            batch.seal()

    def mark_caller(self, futures: "list[Future[Any]]") -> None:
        """Note that the operations that were added since `make_room` are those of one bulk operation."""
        for batch in self._open_batches.values():
            if batch.futures[-1] in futures:
                batch.callers = batch.callers or []
                batch.callers.append(futures)


class WriteBatcher(Batcher, Generic[R]):
    """Batches single writes to one keyspace that use the same mode."""

    __slots__ = ("_batch_type", "is_plain", "mode", "value_bytes_max")

    def __init__(
        self, runtime: "ClientRuntime", route: Route, mode: WriteMode, full: bool, batch_type: type[SingleWrites]
    ) -> None:
        super().__init__(runtime, route, full, not full and writes_may_span(route, mode))
        self.mode, self._batch_type = mode, batch_type
        self.value_bytes_max = route.info.value_bytes_max
        self.is_plain = not route.is_causal and mode == WriteMode(mode.acks)
        """Whether its writes have no other options than `acks`."""

    def add(
        self,
        kind: int,
        key: bytes,
        value: bytes,
        condition: int,
        stamp: int,
        deadline: float,
        context: bytes = b"",
        ttl_ms: int = 0,
    ) -> "Future[R]":
        """Add a write. The caller has acquired its size from the in-flight limit.

        The future gets a Version, or None if there was nothing to delete; with `full` it gets Written.
        """
        partition = mmh3_x64_128_utupledigest(key)[0] >> self._shift
        group = self._groups[partition]
        batch: SingleWrites | None = self._open_batches.get(group)
        if batch is None:
            batch = self._batch_type(self.route, group, deadline, self.mode, self._runtime.operation_ids, self._full)
            batch.open_batches, batch.may_span = self._open_batches, self._may_span
            self._open_batches[group] = batch
            self._runtime.dispatcher.enqueue(batch)
        if kind or condition or ttl_ms:
            batch.special_fields[len(batch.keys)] = (kind, condition, stamp, context, ttl_ms)
        elif context:
            batch.contexts[len(batch.keys)] = context
        batch.keys.append(key)
        batch.partitions.append(partition)
        batch.values.append(value)
        future: Future[R] = self._create_future()
        batch.futures.append(future)
        batch.deadlines.append(deadline)
        if deadline < batch.deadline:
            batch.deadline = deadline
            self._runtime.dispatcher.wake_by(deadline)
        batch.size = size = batch.size + len(key) + len(value) + OPERATION_BYTES
        if size >= CALL_BYTES_MAX or len(batch.keys) >= CALL_OPERATIONS_MAX:
            batch.seal()
        return future

    def seal_batch_of(self, key: bytes, operations: int = 1) -> None:
        """Add no more writes to the batch that has just got this key, if it has that many."""
        batch = self._open_batches.get(self._groups[self.route.partition_of(key)])
        if batch is not None and len(batch.keys) >= operations:
            batch.seal()


class ReadBatcher(Batcher, Generic[R]):
    """Batches single reads of one keyspace that use the same mode."""

    __slots__ = ("_mode", "reads_latest")

    def __init__(self, runtime: "ClientRuntime", route: Route, mode: ReadMode, full: bool, may_span: bool) -> None:
        super().__init__(runtime, route, full, may_span and reads_may_span(route, mode))
        self._mode = mode
        self.reads_latest = not route.is_causal and mode == LATEST
        """Whether its reads are linearizable and have no other options."""

    def add(self, key: bytes, deadline: float, weight: int) -> "Future[R]":
        """Add a read. The caller has acquired `weight` bytes from the in-flight limit.

        The future gets a row, or None if the key does not exist; with `full` it gets a FullRow.
        """
        partition = mmh3_x64_128_utupledigest(key)[0] >> self._shift
        group = self._groups[partition]
        batch: SingleReads | None = self._open_batches.get(group)
        if batch is None:
            batch = SingleReads(self.route, group, deadline, self._mode, self._full)
            batch.open_batches, batch.may_span = self._open_batches, self._may_span
            self._open_batches[group] = batch
            self._runtime.dispatcher.enqueue(batch)
        batch.keys.append(key)
        batch.partitions.append(partition)
        future: Future[R] = self._create_future()
        batch.futures.append(future)
        batch.deadlines.append(deadline)
        if deadline < batch.deadline:
            batch.deadline = deadline
            self._runtime.dispatcher.wake_by(deadline)
        batch.size = size = batch.size + weight
        if size >= READ_BYTES_MAX or len(batch.keys) >= CALL_OPERATIONS_MAX:
            batch.seal()
        return future


class Batchers:
    """All batchers of a client, created on first use. Those of a session are kept in the session."""

    def __init__(self, runtime: "ClientRuntime") -> None:
        self._runtime = runtime
        self._writes: dict[tuple[RouteVersion, WriteMode, bool, type[SingleWrites]], WriteBatcher[Any]] = {}
        self._reads: dict[tuple[RouteVersion, ReadMode, bool], ReadBatcher[Any]] = {}
        self._snapshot_reads: dict[tuple[Route, int], ReadBatcher[FullRow]] = {}
        self._open: defaultdict[type, dict[GroupId, Any]] = defaultdict(dict)

    def open_batches(self, kind: type[B]) -> dict[GroupId, B]:
        """Return the batches of this class that still take operations, by target. They add and remove themselves."""
        return self._open[kind]

    def writes(
        self, route: Route, mode: WriteMode, full: bool = False, batch_type: type[SingleWrites] = SingleWrites
    ) -> WriteBatcher[Any]:
        kept = self._writes if mode.session is None else mode.session.batchers
        batcher: WriteBatcher[Any] | None = kept.get((route.version, mode, full, batch_type))
        if batcher is None:
            _remove_outdated(kept)
            batcher = WriteBatcher(self._runtime, route, mode, full, batch_type)
            kept[route.version, mode, full, batch_type] = batcher
        return batcher

    def reads(self, route: Route, mode: ReadMode, full: bool = False) -> ReadBatcher[Any]:
        if mode.as_of:  # not kept: there would be one for each instant
            return ReadBatcher(self._runtime, route, mode, full, not full)
        kept = self._reads if mode.session is None else mode.session.batchers
        batcher: ReadBatcher[Any] | None = kept.get((route.version, mode, full))
        if batcher is None:
            _remove_outdated(kept)
            readers = [key for key in kept if key[0] is route.version and isinstance(key[1], ReadMode)]
            if len(readers) >= READ_BATCHERS_MAX:
                del kept[readers[0]]
            batcher = ReadBatcher(self._runtime, route, mode, full, not full and mode.session is None)
            kept[route.version, mode, full] = batcher
        return batcher

    def snapshot_reads(self, route: Route, as_of: int) -> ReadBatcher[FullRow]:
        """Return a batcher with `full` responses for a snapshot (0: a new one). Of a receipt only `stamp`,
        `covers_keyspace` and `covers_partition` apply to every key. Transactions that began with the same response have
        the same snapshot, and share batches.
        """
        batcher = self._snapshot_reads.get((route, as_of))
        if batcher is None:
            if len(self._snapshot_reads) >= SNAPSHOT_BATCHERS_MAX:
                del self._snapshot_reads[next(iter(self._snapshot_reads))]
            mode = ReadMode(pb.READ_LEVEL_SNAPSHOT, as_of=as_of)
            batcher = self._snapshot_reads[route, as_of] = ReadBatcher(self._runtime, route, mode, True, True)
        return batcher


def _remove_outdated(batchers: dict[Any, Any]) -> None:
    """Remove the batchers of keyspaces that were dropped or altered."""
    for key in [key for key in batchers if not key[0].is_current]:
        del batchers[key]


# ── in-flight limit ───────────────────────────────────────────────────────────────────────────────────────────────────


OPERATIONS_MAX = 10_000
BYTES_MAX = 64 << 20


class InFlightLimit:
    """A semaphore for operations and bytes. Callers that would exceed the limit wait in order of arrival."""

    __slots__ = ("_bytes_max", "_operations_max", "_waiters", "bytes_free", "operations_free")

    def __init__(self, operations_max: int = OPERATIONS_MAX, bytes_max: int = BYTES_MAX) -> None:
        self._operations_max, self._bytes_max = operations_max, bytes_max
        self.clear()

    def clear(self) -> None:
        """Reset the limit: nothing is in flight and no caller waits."""
        self.operations_free, self.bytes_free = self._operations_max, self._bytes_max
        self._waiters: deque[tuple[int, int, float, Future[None]]] = deque()

    def try_acquire(self, operations: int, size: int) -> bool:
        """Acquire capacity if it is available without waiting. Returns whether it was."""
        operations_free, bytes_free = self.operations_free - operations, self.bytes_free - size
        if self._waiters or ((operations_free < 0 or bytes_free < 0) and not self._fits(operations, size)):
            return False
        self.operations_free, self.bytes_free = operations_free, bytes_free
        return True

    def acquire_now(self, operations: int, size: int) -> None:
        """Acquire capacity unconditionally: for operations in flight that are sent in another form."""
        self.operations_free -= operations
        self.bytes_free -= size

    def try_acquire_reserve(self, operations: int, size: int) -> bool:
        """Acquire capacity ahead of waiting callers, up to twice the limit: for operations that must not wait for
        those in flight. Returns whether it was acquired.
        """
        if self.operations_free - operations < -self._operations_max or self.bytes_free - size < -self._bytes_max:
            return False
        self.acquire_now(operations, size)
        return True

    def is_over_half(self, operations: int, size: int) -> bool:
        """Return whether this is more than half of the limit."""
        return 2 * operations > self._operations_max or 2 * size > self._bytes_max

    def _fits(self, operations: int, size: int) -> bool:
        """Return whether this fits now. Operations larger than the whole limit fit when nothing else is in flight."""
        if self.operations_free == self._operations_max:
            return True
        return self.operations_free >= operations and self.bytes_free >= size

    async def acquire(self, operations: int, size: int, deadline: float, loop: AbstractEventLoop) -> None:
        """Wait in line and acquire capacity. Raises the error that is given to `expire` or `close`."""
        turn: Future[None] = loop.create_future()
        self._waiters.append((operations, size, deadline, turn))
        try:
            await turn
        except BaseException:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.release(operations, size)  # cancelled after the capacity was acquired
            else:
                self._wake_waiters()
            raise

    def release(self, operations: int, size: int) -> None:
        """Release capacity."""
        self.operations_free += operations
        self.bytes_free += size
        assert self.operations_free <= self._operations_max, "more was released than acquired"
        if self._waiters:
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        while self._waiters:
            operations, size, _, turn = self._waiters[0]
            if not turn.done():
                if not self._fits(operations, size):
                    return
                self.acquire_now(operations, size)
                turn.set_result(None)
            self._waiters.popleft()

    @property
    def waiter_count(self) -> int:
        return len(self._waiters)

    def expire(self, now: float, error: Callable[[], KvError]) -> None:
        """Fail the waiting callers whose deadline has passed."""
        for _, _, deadline, turn in self._waiters:
            if deadline <= now and not turn.done():
                turn.set_exception(error())

    def earliest_deadline(self, otherwise: float) -> float:
        """Return the earliest deadline of the waiting callers."""
        return min((deadline for _, _, deadline, turn in self._waiters if not turn.done()), default=otherwise)

    def close(self, error: Callable[[], KvError]) -> None:
        """Fail all waiting callers."""
        for _, _, _, turn in self._waiters:
            if not turn.done():
                turn.set_exception(error())
        self._waiters.clear()

    def __repr__(self) -> str:
        return (
            f"<InFlightLimit {self.operations_free} operations, {self.bytes_free} bytes free, "
            f"{self.waiter_count} waiting>"
        )
