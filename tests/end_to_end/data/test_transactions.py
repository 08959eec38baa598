"""Transactions on a real node and on three real processes: their guarantees, also when a node dies."""

import asyncio
import threading
from collections.abc import Iterator
from itertools import count, permutations
from pathlib import Path
from random import Random
from time import monotonic

import pytest

import kvstore
from chaos.checkers.isolation.check import check_lists
from chaos.checkers.isolation.levels import LEVELS
from chaos.checkers.verdict import Answer
from chaos.history import HistoryRecorder, Outcome
from kvstore import independent
from kvstore.client.sync.client import Client
from kvstore.client.sync.transaction import Transaction
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, KvError, TransactionConflict, WrongMode, WrongType
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

TIMEOUT_S = 60.0
STRATEGIES = ("optimistic", "pessimistic")


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.create_keyspace("orders")
        db.create_keyspace("carts", mode="leaderless")
        yield db


def test_a_transaction_that_scans_and_writes_commits_although_a_put_follows_each_scan(db: Client) -> None:
    space, puts = db.space("range:"), []

    def total(tx: Transaction) -> int:
        found = len(list(tx.scan("item:")))
        puts.append(threading.Thread(target=space.put, args=(f"item:{len(puts)}", b"")))
        puts[-1].start()
        puts[-1].join(2)  # it ends unless the range is locked
        tx.put("total", b"%d" % found)
        return found

    found = space.run_transaction(total)
    for put in puts:
        put.join()
    assert found < len(puts) == len(list(space.scan("item:"))) <= 3


@pytest.mark.parametrize("level", ["snapshot", "serializable"])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_everything_over_partitions_and_keyspaces(db: Client, strategy: str, level: str) -> None:
    space = db.space(f"{strategy}:{level}:")
    space.put_many({f"old:{number}": b"%d" % number for number in range(20)})
    with space.transaction(strategy=strategy, level=level) as tx, independent():
        assert tx.get("old:3") == b"3" and tx.get_for_update("old:4") == b"4" and tx.get("none") is None
        tx.put("new", b"1", ttl=600)
        tx.delete("old:3")
        tx.delete("none")
        tx.counter("visits").add(2)
        assert tx.counter("visits").value() == 2
        keys = [key for key, _ in tx.scan("old:")]
        assert len(keys) == 19 and b"old:3" not in keys and len(list(tx.scan("old:", limit=5))) == 5
        tx.keyspace("orders").put(f"{strategy}:{level}", b"tea")
        assert space.get("new") is None, "no other client sees it"
    assert space.get("new") == b"1" and space.read("new").expires and not space.exists("old:3")
    assert space.counter("visits").value() == 2 and db.keyspace("orders").get(f"{strategy}:{level}") == b"tea"
    assert tx.operation is not None and db.outcome(tx.operation).written
    with space.transaction(strategy=strategy, level=level) as tx:
        assert tx.get("new") == b"1" and len(list(tx.scan("old:"))) == 19
    with pytest.raises(KeyError), space.transaction(strategy=strategy, level=level) as tx:
        tx.put("new", b"2")
        raise KeyError
    space.put("new", b"3")
    assert space.get("new") == b"3", "and no lock is left"


def test_a_keyspace_sets_the_default_strategy(db: Client) -> None:
    made = db.create_keyspace("accounts", transactions="pessimistic")
    assert made.transactions == "pessimistic" == db.describe_keyspace("accounts").transactions
    for name, locks in {"accounts": True, "orders": False}.items():
        tx = db.keyspace(name).transaction()
        tx.get("a")
        assert (tx.operation is not None) == locks, "locks have the transaction's name"
        tx.rollback()
    with pytest.raises(InvalidRequest, match="for mode leader"):
        db.create_keyspace("baskets", mode="leaderless", transactions="pessimistic")
    with pytest.raises(InvalidRequest, match="must be one of optimistic, pessimistic"):
        db.create_keyspace("baskets", transactions="hopeful")


@pytest.mark.parametrize("key", ["old", "phantom"])
def test_what_was_read_or_scanned_must_not_change(db: Client, key: str) -> None:
    space = db.space(f"read:{key}:")
    space.put("old", b"1")
    tx = space.transaction()
    assert list(tx.scan(keys_only=True)) == [b"old"]
    space.put(key, b"2")
    assert tx.get("old") == b"1", "as of one instant"
    tx.put("other", b"1")
    with pytest.raises(TransactionConflict) as caught:
        tx.commit()
    assert not caught.value.maybe_applied and not space.exists("other")


def test_invalid_transactions_are_refused_and_write_nothing(db: Client) -> None:
    db.put("text", b"x")
    with pytest.raises(WrongType, match="b'text' is not a counter"), db.transaction() as tx:
        tx.counter("text").add()
        tx.put("beside", b"1")
    db.counter("full").add((1 << 63) - 1)
    with pytest.raises(InvalidRequest, match="64 bits"), db.transaction() as tx:
        tx.counter("full").add()
        tx.put("beside", b"1")
    with pytest.raises(WrongMode), db.transaction() as tx:
        tx.put("beside", b"1")
        tx.keyspace("carts").get("42")
    assert not db.exists("beside")


def move(tx: Transaction[bytes], source: str, target: str, amount: int) -> None:
    left, there = int(tx.get(source) or 0), int(tx.get(target) or 0)
    tx.put(source, b"%d" % (left - amount))
    tx.put(target, b"%d" % (there + amount))


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_money_is_neither_made_nor_lost(db: Client, strategy: str) -> None:
    """Many clients transfer money at once, and every read of all accounts finds the same sum."""
    accounts = [f"{number}" for number in range(5)]
    bank = db.space(f"bank:{strategy}:")
    bank.put_many(dict.fromkeys(accounts, b"100"))
    pairs = list(permutations(accounts, 2))

    def work(seed: int) -> None:
        for source, target in Random(seed).sample(pairs, 10):
            bank.run_transaction(move, source, target, seed, retries=100, strategy=strategy)

    workers = [threading.Thread(target=work, args=(seed,)) for seed in range(1, 5)]
    for worker in workers:
        worker.start()
    looks = 0
    while any(worker.is_alive() for worker in workers) or not looks:
        with bank.transaction(level="snapshot") as tx:
            assert sum(int(value) for _, value in tx.scan()) == 500
        looks += 1
    for worker in workers:
        worker.join()
    assert sum(int(value) for _, value in bank.scan()) == 500


def test_an_older_transaction_takes_the_lock_and_a_younger_one_waits(db: Client) -> None:
    old, young = (db.transaction(strategy="pessimistic") for _ in range(2))
    old.get("first")
    young.get("second")
    young.put("locked", b"young")
    old.put("locked", b"old")
    with pytest.raises(TransactionConflict):
        young.commit()
    waiting = db.transaction(strategy="pessimistic", timeout=TIMEOUT_S)
    with pytest.raises(DeadlineExceeded, match="b'locked' could not be locked before the deadline"):
        waiting.get_for_update("locked", timeout=0.05)
    done = threading.Timer(0.2, old.commit)
    done.start()
    assert waiting.get_for_update("locked", timeout=TIMEOUT_S) == b"old"
    done.join()
    waiting.rollback()


class Lists:
    """Clients append to lists, several in one transaction, and note what they saw."""

    def __init__(self, db: kvstore.AsyncClient, level: str) -> None:
        self.db, self.level, self.until = db, level, asyncio.Event()
        self.recorder, self.elements = HistoryRecorder(), count(1)

    async def work(self, worker: int) -> None:
        rng = Random(worker)
        while not self.until.is_set():
            keys = rng.sample("abcdef", rng.randint(1, 3))
            wanted = tuple(
                ("append", key, next(self.elements)) if rng.random() < 0.5 else ("r", key, None) for key in keys
            )
            handle = self.recorder.invoke(worker, "txn", None, wanted, monotonic())
            try:
                async with self.db.transaction(strategy=rng.choice(STRATEGIES), level=self.level) as tx:
                    seen = [await self._do(tx, *part) for part in wanted]
            except KvError as error:
                (self.recorder.unknown if error.maybe_applied else self.recorder.failed)(handle, monotonic())
            else:
                self.recorder.ok(handle, monotonic(), tuple(seen))

    @staticmethod
    async def _do(
        tx: kvstore.AsyncTransaction[bytes], kind: str, key: str, element: int | None
    ) -> tuple[str, str, int | tuple[int, ...] | None]:
        value = await tx.get(key, b"")
        if element is None:
            return kind, key, tuple(map(int, value.split()))
        await tx.put(key, value + b" %d" % element)
        return kind, key, element


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("level", "promise"),
    [
        ("serializable", "strict-serializable"),
        ("snapshot", "strong-snapshot-isolation"),
    ],
)
def test_histories_satisfy_the_isolation_level_also_when_a_node_dies(tmp_path: Path, level: str, promise: str) -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with kvstore.AsyncClient(cluster.url, timeout=TIMEOUT_S) as db:
            lists = Lists(db, level)
            workers = [asyncio.create_task(lists.work(worker)) for worker in range(6)]
            await asyncio.sleep(2)
            await asyncio.to_thread(cluster.kill, 1)
            await asyncio.sleep(4)
            lists.until.set()
            await asyncio.gather(*workers)
        history = lists.recorder.operations()
        happened = sum(operation.outcome is Outcome.OK for operation in history)
        assert happened > 50, f"{happened} of {len(history)}"
        verdict = check_lists(history, LEVELS[promise])
        assert verdict.answer is Answer.VALID, verdict

    with ProcessCluster.create(Topology.plain(3, name="trial"), folder=tmp_path / "trial") as cluster:
        asyncio.run(scenario(cluster))
