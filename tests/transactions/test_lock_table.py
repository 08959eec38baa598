"""Locks of transactions: which one waits, which one restarts, and that none holds a lock after its end."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import defstruct
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from kvstore.core.ids import Millis
from kvstore.core.ranges import KeyRange
from kvstore.transactions.locks import LockResult, LockTable, TransactionId
from kvstore.transactions.messages import DURATION_MS_MAX, LockRequest, decode_lock_request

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


KEYS = [b"a", b"b", b"c", b"d"]
RANGES = st.builds(KeyRange, st.sampled_from([b"", *KEYS]), st.sampled_from([b"", *KEYS[1:]]))
REQUESTS = st.tuples(
    st.integers(1, 5), st.booleans(), st.sampled_from(KEYS) | RANGES.filter(lambda r: r.start != r.end)
)


@given(st.lists(REQUESTS | st.tuples(st.sampled_from(["release", "commit", "reserve"]), st.integers(1, 5))))
@pytest.mark.detects("locked-ranges-exclude-each-other")
def test_the_lock_of_a_range_has_the_effect_of_a_lock_on_each_of_its_keys(steps) -> None:
    locks, by_keys, every_key = LockTable(), LockTable(), [b"", *KEYS]
    for step in steps:
        match step:
            case ("reserve", number):
                for table in (locks, by_keys):
                    table.reserve(number, KEYS[number % 4 :][:2])
            case (verb, number):
                for table in (locks, by_keys):
                    getattr(table, verb)(TransactionId(1, number))
            case (number, exclusive, wanted):
                request = wish(number, exclusive=exclusive)
                if isinstance(wanted, KeyRange):
                    keys = [key for key in every_key if key in wanted]
                    result = locks.acquire(replace(request, range=wanted), [], NOW)
                else:
                    keys = [wanted]
                    assert locks.is_free(request, wanted) == by_keys.is_free(request, wanted)
                    result = locks.acquire(request, keys, NOW)
                assert result is by_keys.acquire(request, keys, NOW)
        assert locks.owners.keys() == by_keys.owners.keys()
        assert [locks.blocks_write([key]) for key in KEYS] == [by_keys.blocks_write([key]) for key in KEYS]


def test_requests_of_the_release_have_no_range_and_it_ignores_that_of_ours() -> None:
    released = defstruct("Released", LockRequest.__struct_fields__[:5], array_like=True)
    assert decode(encode(replace(wish(2), range=KeyRange(b"a", b""))), type=released) == released(1, 2, 2, True, 10_000)
    assert decode_lock_request(encode(released(1, 2, 2, True, 10_000))) == wish(2)
