"""Locks of transactions: which one waits, which one restarts, and that none holds a lock after its end."""

from kvstore.core.ids import Millis
from kvstore.core.transaction_messages import DURATION_MS_MAX, LockRequest
from kvstore.txn.locks import LockResult, LockTable, TransactionId

NOW = Millis(1_000)


def wish(sequence: int, *, exclusive: bool = True) -> LockRequest:
    """Return the id of a transaction that began at the time of its number."""
    return LockRequest(1, sequence, sequence, exclusive, 10_000)


def test_the_younger_transaction_waits_and_the_older_one_takes_the_lock() -> None:
    locks = LockTable()
    assert locks.acquire(wish(2), [b"a"], NOW) is LockResult.GRANTED
    assert locks.acquire(wish(3), [b"a"], NOW) is LockResult.WAIT
    assert locks.acquire(wish(1), [b"a"], NOW) is LockResult.GRANTED
    assert locks.acquire(wish(2), [b"b"], NOW) is LockResult.WOUNDED


def test_a_lock_request_that_comes_after_the_end_of_its_transaction_gets_nothing() -> None:
    """It was sent twice, or waited for another transaction: that lock would never be released."""
    locks = LockTable()
    ended = TransactionId(1, 2)
    assert locks.acquire(wish(2), [b"a"], NOW) is LockResult.GRANTED and locks.has(ended)
    assert locks.end(ended, NOW) and not locks.has(ended)
    assert locks.acquire(wish(2), [b"a"], NOW) is LockResult.WOUNDED
    assert not locks.is_wounded(ended), "its commit may be asked for again"
    assert locks.acquire(wish(3), [b"a"], NOW) is LockResult.GRANTED
    locks.expire(Millis(NOW + DURATION_MS_MAX))
    assert locks.acquire(wish(2), [b"b"], NOW) is LockResult.GRANTED, (
        "it is remembered no longer than a transaction lasts"
    )


def test_a_transaction_waits_for_the_oldest_write_that_has_reserved_a_key() -> None:
    """If it passed that write at one key, and waited for it at another, each would wait for the other."""
    locks = LockTable()
    locks.acquire(wish(3, exclusive=False), [b"a"], NOW)
    locks.acquire(wish(5), [b"c"], NOW)
    locks.reserve(1, [b"a", b"c"])
    locks.release(TransactionId(1, 5))
    locks.reserve(2, [b"a", b"b"])
    assert locks.acquire(wish(4, exclusive=False), [b"a"], NOW) is LockResult.WAIT
    assert locks.acquire(wish(3), [b"b"], NOW) is LockResult.GRANTED
    assert locks.keep_reservations([1])
    assert locks.acquire(wish(4, exclusive=False), [b"a"], NOW) is LockResult.GRANTED
