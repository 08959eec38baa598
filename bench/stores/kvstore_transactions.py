"""Transactions of the load generator for kvstore: rewrite one key, exchange two values, read two keys.

They are written as in an application, and repeated until they are committed. That counts as one operation, with the
latency of all its attempts.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Protocol

from bench.harness.workload import FailureCounter, LoadPlan, MeasuredWindow, OperationSource, as_loaded
from kvstore.partitioning.hashing import partition_of

RETRIES = 10_000
"""High enough that none gives up: under contention the conflicts are counted, not failures."""


class Transaction(Protocol):
    """The methods of a transaction that are used here."""

    async def get(self, key: bytes, /) -> bytes | None: ...

    async def get_for_update(self, key: bytes, /) -> bytes | None: ...

    async def put(self, key: bytes, value: bytes, /) -> None: ...


class TransactionRunner(Protocol):
    """A client that repeats a transaction after a conflict."""

    async def run_transaction(
        self, work: Callable[..., Awaitable[None]], /, *arguments: Any, retries: int, strategy: str | None, level: str
    ) -> None: ...


async def rewrite(tx: Transaction, key: bytes, value: bytes) -> None:
    """Read a key and write another value."""
    as_loaded(key, await tx.get_for_update(key))
    await tx.put(key, value)


async def transfer(tx: Transaction, source: bytes, target: bytes) -> None:
    """Read two keys and exchange their values."""
    given = as_loaded(source, await tx.get_for_update(source))
    taken = as_loaded(target, await tx.get_for_update(target))
    await tx.put(source, taken)
    await tx.put(target, given)


async def read_two(tx: Transaction, one: bytes, other: bytes) -> None:
    """Read two keys in one snapshot."""
    as_loaded(one, await tx.get(one))
    as_loaded(other, await tx.get(other))


async def commit(
    db: TransactionRunner,
    strategy: str,
    tally: FailureCounter,
    work: Callable[..., Awaitable[None]],
    *arguments: bytes,
    level: str = "serializable",
) -> None:
    """Repeat a transaction until it is committed, and count the conflicts."""
    tries = 0

    async def attempt(tx: Transaction) -> None:
        nonlocal tries
        if tries:
            tally.conflicted()
        tries += 1
        await work(tx, *arguments)

    await db.run_transaction(attempt, retries=RETRIES, strategy=strategy or None, level=level)


def two_keys(workload: OperationSource, partitions: int, *, apart: bool) -> tuple[bytes, bytes]:
    """Return two different keys: of one partition, or of two."""
    one = workload.key()
    home = partition_of(one, partitions, hash_tags=False)
    while True:
        other = workload.key()
        if other != one and (partition_of(other, partitions, hash_tags=False) != home) == apart:
            return one, other


def transactions_of(
    db: TransactionRunner, workload: OperationSource, plan: LoadPlan, window: MeasuredWindow
) -> Iterator[Coroutine[Any, Any, None]]:
    """Yield transactions until the window is over. Each is created when it is needed, so that none is left
    unawaited.
    """
    level = "causal" if plan.settings.get("mode") == "multileader" else "serializable"
    if plan.op == "rmw":
        operations = workload.operations()
        while not window.over:
            key, value = next(operations)
            assert value is not None, "an rmw operation has a value"
            yield commit(db, plan.strategy, window, rewrite, key, value, level=level)
        return
    work = read_two if plan.op == "read-two" else transfer
    while not window.over:
        keys = two_keys(workload, plan.partitions, apart=plan.op != "transfer")
        yield commit(db, plan.strategy, window, work, *keys, level=level)
