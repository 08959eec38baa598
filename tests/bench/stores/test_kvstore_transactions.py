"""The transaction workloads and their keys, with an in-memory database that can report conflicts."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from bench.harness.workload import TRANSACTIONS, FailureCounter, LoadFailed, LoadPlan, OperationSource
from bench.stores.kvstore_load import measure_calls
from bench.stores.kvstore_transactions import commit, read_two, rewrite, transactions_of, transfer, two_keys
from kvstore.partitioning.hashing import partition_of

A, B, C = (letter * 100 for letter in (b"a", b"b", b"c"))


class Ledger:
    """Runs each transaction once more than it conflicts, and keeps only the writes of the last attempt."""

    def __init__(self, conflicts: int = 0) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.strategies: set[str | None] = set()
        self._conflicts = conflicts

    async def run_transaction(
        self, work: Callable[..., Awaitable[None]], /, *arguments: Any, retries: int, strategy: str | None, level: str
    ) -> None:
        await asyncio.sleep(0)
        self.strategies.add(strategy)
        for _ in range(self._conflicts + 1):
            tx = Page(self.rows)
            await work(tx, *arguments)
        self.rows.update(tx.written)


class Page:
    """One attempt."""

    def __init__(self, rows: dict[bytes, bytes]) -> None:
        self._rows, self.written = rows, dict[bytes, bytes]()

    async def get(self, key: bytes, /) -> bytes | None:
        return self._rows.get(key)

    get_for_update = get

    async def put(self, key: bytes, value: bytes, /) -> None:
        self.written[key] = value


async def test_the_writes_of_each_workload() -> None:
    db = Ledger()
    db.rows = {b"1": A, b"2": B}
    await commit(db, "", FailureCounter(), transfer, b"1", b"2")
    assert db.rows == {b"1": B, b"2": A}
    await commit(db, "", FailureCounter(), rewrite, b"1", C)
    await commit(db, "", FailureCounter(), read_two, b"1", b"2")
    assert db.rows == {b"1": C, b"2": A}


@pytest.mark.parametrize(
    ("work", "arguments"), [(rewrite, (b"2", A)), (transfer, (b"1", b"2")), (read_two, (b"1", b"2"))]
)
async def test_a_key_that_was_never_loaded_is_an_error(work: Any, arguments: tuple[bytes, bytes]) -> None:
    db = Ledger()
    db.rows = {b"1": A}
    with pytest.raises(LoadFailed, match="b'2' was loaded with 100 bytes"):
        await commit(db, "", FailureCounter(), work, *arguments)
    assert db.rows == {b"1": A}


@pytest.mark.parametrize("apart", [True, False])
def test_two_keys_of_one_partition_or_of_two(apart: bool) -> None:
    workload = OperationSource("rmw", key_count=200, seed=1)
    for _ in range(200):
        one, other = two_keys(workload, 8, apart=apart)
        assert one != other
        assert (partition_of(one, 8, hash_tags=False) != partition_of(other, 8, hash_tags=False)) == apart


@pytest.mark.parametrize("op", TRANSACTIONS)
async def test_a_measured_load_counts_commits_and_conflicts(op: str) -> None:
    db, workload = Ledger(conflicts=2), OperationSource(op, key_count=200, seed=1)
    for puts in workload.every_key():
        db.rows.update(puts)
    plan = LoadPlan(
        endpoints=("127.0.0.1:1",),
        op=op,
        outstanding=1,
        seconds=0.05,
        warmup_s=0.0,
        partitions=8,
        strategy="pessimistic",
    )
    result = await measure_calls(plan, lambda window: transactions_of(db, workload, plan, window))
    assert (result.errors, result.first_error) == (0, "")
    assert result.ops > 0
    assert result.conflicts == 2 * result.ops
    assert db.strategies == {"pessimistic"}
