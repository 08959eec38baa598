"""Nothing atomic is committed without an operation that exceeded a limit, even if the application catches the error."""

import pytest

from kvstore.client.transactions import read_write_set
from kvstore.errors import KeyTooLarge, KvError, TransactionTooLarge, ValueTooLarge
from kvstore.testing import SimCluster


@pytest.fixture
def space():
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("small", partitions=1, value_bytes_max=100)
        yield db.keyspace("small")


@pytest.mark.parametrize(
    ("error", "exceed"),
    [
        (TransactionTooLarge, lambda tx: [tx.put(key, b"") for key in "abcde"]),
        (TransactionTooLarge, lambda tx: [list(tx.scan(key)) for key in "abcde"]),
        (ValueTooLarge, lambda tx: tx.put("a", bytes(101))),
        (ValueTooLarge, lambda tx: tx.append("first", bytes(100))),
        (KeyTooLarge, lambda tx: tx.put("a" * 1000, b"")),
        (KeyTooLarge, lambda tx: tx.counter("a" * 1000).add()),
    ],
)
@pytest.mark.detects("limits-end-transactions")
def test_a_transaction_fails_and_releases_its_locks(space, monkeypatch, error, exceed):
    monkeypatch.setattr(read_write_set, "OPERATIONS_MAX", 5)
    with pytest.raises(error), space.transaction(strategy="pessimistic") as tx:
        tx.put("first", b"1")
        with pytest.raises(error):
            exceed(tx)
    space.put("first", b"2", if_absent=True, timeout=1)


@pytest.mark.parametrize(("key", "size"), [("a" * 1000, 1), ("a", 17 << 20)], ids=["key", "batch"])
def test_an_atomic_batch_is_not_sent(space, key, size):
    with pytest.raises(KvError), space.batch(atomic=True) as batch:
        batch.put("first", b"1")
        with pytest.raises(KvError):
            batch.put(key, bytes(size))
    assert space.get("first") is None
