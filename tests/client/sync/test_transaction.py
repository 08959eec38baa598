"""Transactions of a synchronous client: the same, each call returning when it is done."""

from collections.abc import Iterator

import pytest

import kvstore
from kvstore.client.sync.client import Client
from kvstore.client.values import codecs
from kvstore.core.errors import TransactionConflict
from tests.support.client.fake_store import TransactionalCluster


@pytest.fixture
def cluster() -> TransactionalCluster:
    return TransactionalCluster()


@pytest.fixture
def db(cluster: TransactionalCluster) -> Iterator[Client]:
    with Client(cluster.url, timeout=60, link=cluster.link) as db:
        yield db


def test_every_operation(cluster: TransactionalCluster, db: Client) -> None:
    cluster.add_keyspace("orders")
    db.put_many({"user:1": b'"Ada"', "user:2": b'"Eve"'})
    with db.transaction(level="snapshot") as tx:
        assert tx.get("user:1") == tx.get_for_update("user:1") == b'"Ada"'
        assert tx.get("nobody", b"?") == tx.get_for_update("nobody", b"?") == b"?"
        tx.put("user:3", b'"Cy"', ttl=60)
        tx.delete("user:2")
        tx.counter("visits").add()
        assert tx.counter("visits").value() == 1
        users = tx.space("user:", codec=codecs.json)
        assert list(users.scan()) == [(b"1", "Ada"), (b"3", "Cy")] and list(tx.scan("user:", limit=1, keys_only=True))
        assert tx.space("user:").get("3") == b'"Cy"'
        tx.keyspace("orders").put("17", b"tea")
        assert tx.is_open and tx.operation is None and tx.started and tx.remaining().operations < 10_000
        assert repr(tx).startswith("<Transaction open") and repr(tx.counter("a")) == "<TransactionCounter 'a'>"
    assert tx.operation is not None and not tx.is_open
    assert db.get("user:3") == b'"Cy"' and not db.exists("user:2") and db.keyspace("orders").get("17") == b"tea"
    tx = db.transaction()
    tx.put("a", b"1")
    tx.rollback()
    assert not db.exists("a")


def test_conflicts_are_retried(cluster: TransactionalCluster, db: Client) -> None:
    tries: list[int] = []

    @db.transactional(retries=2, strategy="pessimistic")
    def transfer(tx: kvstore.Transaction[bytes], source: str, *, amount: int) -> int:
        """Move money."""
        tries.append(tx.started)
        left = int(tx.get(source) or 0) - amount
        if len(tries) % 3:
            cluster.put(source.encode(), b"100")
        tx.put(source, b"%d" % left)
        return left

    assert transfer("a", amount=30) == 70 and transfer.__doc__ == "Move money."
    assert tries[0] == 0 < tries[1] == tries[2], "it keeps its age"

    def always_late(tx: kvstore.Transaction[bytes], key: str) -> None:
        tx.get(key)
        cluster.put(key.encode(), b"")
        tx.put("b", b"1")

    with pytest.raises(TransactionConflict):
        db.run_transaction(always_late, "a", retries=1)

    @db.transactional
    def write(tx: kvstore.Transaction[bytes]) -> None:
        tx.put("c", b"1")

    write()
    assert db.get("c") == b"1"
